package main

import (
	"encoding/json"
	"io"
	"log"
	"maps"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// A record holds what one Ready stores, so that a power cut keeps all of it or nothing.
type record struct {
	State   raftpb.HardState
	Entries []raftpb.Entry
}

type node struct {
	init    message
	storage *raft.MemoryStorage
	raft    *raft.RawNode // nil until the log is loaded
	loaded  int64
	syncing *raft.Ready
	soft    raft.SoftState
	applied uint64
	reads   []raft.ReadState
	asked   map[string]bool // the requests that this node must answer
	values  map[any]any
	status  fields
}

func newNode(init message) *node {
	n := &node{init: init, storage: raft.NewMemoryStorage(), applied: 1}
	n.asked, n.values = map[string]bool{}, map[any]any{}
	start := raftpb.SnapshotMetadata{Index: 1, Term: 1}
	for _, name := range init.Body.NodeIDs {
		start.ConfState.Voters = append(start.ConfState.Voters, n.id(name))
	}
	check(n.storage.ApplySnapshot(raftpb.Snapshot{Metadata: start}))
	n.restore(record{State: raftpb.HardState{Term: 1, Commit: 1}})
	// What survived a kill may not be durable yet. The reply to the read follows this sync.
	n.send("wal", fields{"type": "sync", "msg_id": 1})
	n.send("wal", fields{"type": "read", "from": 1, "msg_id": 1})
	return n
}

func (n *node) load(page body) {
	for _, r := range page.Entries {
		n.restore(r)
		n.loaded++
	}
	if n.loaded < page.Last {
		n.send("wal", fields{"type": "read", "from": n.loaded + 1, "msg_id": 1})
		return
	}
	n.raft = must(raft.NewRawNode(&raft.Config{
		ID:                        n.id(n.init.Body.NodeID),
		ElectionTick:              6,
		HeartbeatTick:             1,
		Storage:                   n.storage,
		MaxSizePerMsg:             4096,
		MaxInflightMsgs:           16,
		PreVote:                   true,
		CheckQuorum:               true,
		DisableProposalForwarding: true, // a duplicated proposal would be applied twice
		Logger:                    &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)},
	}))
	n.answer(n.init, fields{"type": "init_ok"})
	n.report()
}

func (n *node) restore(r record) {
	check(n.storage.Append(r.Entries))
	if !raft.IsEmptyHardState(r.State) {
		check(n.storage.SetHardState(r.State))
	}
}

func (n *node) tick() {
	if n.raft != nil {
		n.raft.Tick()
		n.advance()
	}
}

func (n *node) receive(m message) {
	switch {
	case n.id(m.Src) != raft.None:
		var decoded raftpb.Message
		check(decoded.Unmarshal(m.Body.Data))
		check(n.raft.Step(decoded))
	case m.Src != "wal":
		n.request(m)
	case m.Body.Type == "read_ok":
		n.load(m.Body)
	case m.Body.Type != "sync_ok":
		log.Fatalf("the log has failed: %+v", m.Body)
	case n.syncing != nil:
		n.finish(*n.syncing)
		n.syncing = nil
	}
	n.advance()
}

func (n *node) request(m message) {
	if n.raft.BasicStatus().RaftState != raft.StateLeader {
		n.answer(m, fields{"type": "error", "code": 11})
		return
	}
	encoded := must(json.Marshal(m))
	n.asked[string(encoded)] = true
	// A single node answers ReadIndex from a commit index that a power cut may have set back.
	if m.Body.Type == "read" && len(n.init.Body.NodeIDs) > 1 {
		n.raft.ReadIndex(encoded)
	} else {
		check(n.raft.Propose(encoded))
	}
}

// advance handles each Ready, until one must wait for its sync.
func (n *node) advance() {
	for n.raft != nil && n.syncing == nil && n.raft.HasReady() {
		ready := n.raft.Ready()
		if len(ready.Entries) > 0 || !raft.IsEmptyHardState(ready.HardState) {
			stored := []record{{ready.HardState, ready.Entries}}
			n.send("wal", fields{"type": "append", "entries": stored})
		}
		if ready.MustSync {
			n.syncing = &ready
			n.send("wal", fields{"type": "sync", "msg_id": 1})
		} else {
			n.finish(ready)
		}
	}
}

func (n *node) finish(ready raft.Ready) {
	n.restore(record{ready.HardState, ready.Entries})
	if ready.SoftState != nil {
		n.soft = *ready.SoftState
	}
	for _, m := range ready.Messages {
		n.send(n.name(m.To), fields{"type": m.Type.String(), "data": must(m.Marshal())})
	}
	for _, entry := range ready.CommittedEntries {
		n.applied = entry.Index
		if len(entry.Data) > 0 {
			n.apply(entry.Data)
		}
	}
	n.reads = append(n.reads, ready.ReadStates...)
	for ; len(n.reads) > 0 && n.reads[0].Index <= n.applied; n.reads = n.reads[1:] {
		n.apply(n.reads[0].RequestCtx)
	}
	n.report()
	n.raft.Advance(ready)
}

func (n *node) apply(encoded []byte) {
	var m message
	check(json.Unmarshal(encoded, &m))
	request, result := m.Body, fields{"type": m.Body.Type + "_ok"}
	switch value, exists := n.values[request.Key]; {
	case request.Type == "write":
		n.values[request.Key] = request.Value
	case !exists:
		result = fields{"type": "error", "code": 20}
	case request.Type == "read":
		result["value"] = value
	case value != request.From:
		result = fields{"type": "error", "code": 22}
	default:
		n.values[request.Key] = request.To
	}
	if n.asked[string(encoded)] {
		delete(n.asked, string(encoded))
		n.answer(m, result)
	}
}

var roles = map[raft.StateType]string{
	raft.StateFollower:     "follower",
	raft.StatePreCandidate: "follower",
	raft.StateCandidate:    "candidate",
	raft.StateLeader:       "leader",
}

func (n *node) report() {
	hard, _, err := n.storage.InitialState()
	check(err)
	status := fields{
		"type": "status", "role": roles[n.soft.RaftState], "leader": n.name(n.soft.Lead),
		"term": hard.Term, "vote": n.name(hard.Vote),
		"last": must(n.storage.LastIndex()), "commit": hard.Commit, "applied": n.applied,
	}
	if !maps.Equal(status, n.status) {
		n.status = status
		n.send("raftdeck", status)
	}
}

func (n *node) answer(request message, reply fields) {
	reply["in_reply_to"] = request.Body.MsgID
	n.send(request.Src, reply)
}

func (n *node) send(dest any, body fields) {
	check(json.NewEncoder(stdout).Encode(fields{"src": n.init.Body.NodeID, "dest": dest, "body": body}))
}

func (n *node) id(name string) uint64 {
	return uint64(slices.Index(n.init.Body.NodeIDs, name) + 1)
}

// name returns nil for nobody.
func (n *node) name(id uint64) any {
	if id == raft.None {
		return nil
	}
	return n.init.Body.NodeIDs[id-1]
}
