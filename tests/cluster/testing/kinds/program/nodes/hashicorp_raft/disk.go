package main

import (
	"bytes"
	"fmt"
	"io"
	"sync"

	"github.com/hashicorp/raft"
)

// A change is one entry of the service `wal`.
type change struct {
	Logs     []*raft.Log `json:",omitempty"`
	Delete   *[2]uint64  `json:",omitempty"`
	Key      []byte      `json:",omitempty"`
	Bytes    []byte      `json:",omitempty"`
	Number   *uint64     `json:",omitempty"`
	Snapshot *snapshot   `json:",omitempty"`
}

type snapshot struct {
	Meta raft.SnapshotMeta
	Data []byte
}

// A disk is the library's three stores. It syncs each change before it makes it in memory.
type disk struct {
	*raft.InmemStore
	wire      *wire
	lock      sync.Mutex
	snapshots []*snapshot // the newest first
}

func newDisk(w *wire) *disk {
	return &disk{InmemStore: raft.NewInmemStore(), wire: w}
}

func (d *disk) load() {
	d.wire.ask("wal", fields{"type": "sync"}, nil) // what survived a kill may not be durable yet
	for loaded, last := 0, 1; loaded < last; {
		page := decoded[struct {
			Entries []change
			Last    int
		}](d.wire.ask("wal", fields{"type": "read", "from": loaded + 1}, nil))
		for _, each := range page.Entries {
			check(d.make(each))
		}
		loaded, last = loaded+len(page.Entries), page.Last
	}
}

func (d *disk) save(c change) error {
	d.lock.Lock()
	defer d.lock.Unlock()
	d.wire.send("wal", fields{"type": "append", "entries": []change{c}})
	d.wire.ask("wal", fields{"type": "sync"}, nil)
	return d.make(c)
}

func (d *disk) make(c change) error {
	switch {
	case c.Snapshot != nil:
		// As in the library's own store, the order is that of the log, not that of the writes.
		at := 0
		for at < len(d.snapshots) && isLater(d.snapshots[at].Meta, c.Snapshot.Meta) {
			at++
		}
		d.snapshots = append(d.snapshots[:at:at], append([]*snapshot{c.Snapshot}, d.snapshots[at:]...)...)
		return nil
	case c.Delete != nil:
		return d.InmemStore.DeleteRange(c.Delete[0], c.Delete[1])
	case c.Number != nil:
		return d.InmemStore.SetUint64(c.Key, *c.Number)
	case c.Key != nil:
		return d.InmemStore.Set(c.Key, c.Bytes)
	}
	return d.InmemStore.StoreLogs(c.Logs)
}

func isLater(a, b raft.SnapshotMeta) bool {
	return a.Term > b.Term || a.Term == b.Term && a.Index > b.Index
}

func (d *disk) StoreLog(entry *raft.Log) error      { return d.StoreLogs([]*raft.Log{entry}) }
func (d *disk) StoreLogs(entries []*raft.Log) error { return d.save(change{Logs: entries}) }
func (d *disk) DeleteRange(first, last uint64) error {
	return d.save(change{Delete: &[2]uint64{first, last}})
}
func (d *disk) Set(key, value []byte) error          { return d.save(change{Key: key, Bytes: value}) }
func (d *disk) SetUint64(key []byte, n uint64) error { return d.save(change{Key: key, Number: &n}) }

func (d *disk) Create(version raft.SnapshotVersion, index, term uint64, members raft.Configuration,
	membersIndex uint64, _ raft.Transport,
) (raft.SnapshotSink, error) {
	meta := raft.SnapshotMeta{
		Version: version, ID: fmt.Sprint(term, "-", index), Index: index, Term: term,
		Configuration: members, ConfigurationIndex: membersIndex,
	}
	return &sink{disk: d, meta: meta}, nil
}

func (d *disk) List() (all []*raft.SnapshotMeta, _ error) {
	for _, each := range d.snapshots {
		all = append(all, &each.Meta)
	}
	return all, nil
}

func (d *disk) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	for _, each := range d.snapshots {
		if each.Meta.ID == id {
			return &each.Meta, io.NopCloser(bytes.NewReader(each.Data)), nil
		}
	}
	return nil, nil, fmt.Errorf("no snapshot %s", id)
}

type sink struct {
	bytes.Buffer
	disk     *disk
	meta     raft.SnapshotMeta
	isClosed bool
}

func (s *sink) ID() string    { return s.meta.ID }
func (s *sink) Cancel() error { return nil }

func (s *sink) Close() error {
	if s.isClosed {
		return nil
	}
	s.isClosed, s.meta.Size = true, int64(s.Len())
	return s.disk.save(change{Snapshot: &snapshot{s.meta, s.Bytes()}})
}
