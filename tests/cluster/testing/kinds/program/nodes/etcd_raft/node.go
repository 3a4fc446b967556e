package main

import (
	"encoding/json"
	"io"
	"log"
	"reflect"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// A record holds what one Ready stores, so that a power cut keeps all of it or nothing.
type record struct {
	State    *raftpb.HardState
	Entries  []*raftpb.Entry
	Snapshot *raftpb.Snapshot
}

// A snapshot follows this many entries, and half as many stay in the log.
const snapshotEvery = 8

type node struct {
	init    message
	self    string
	names   []string
	members *raftpb.ConfState
	storage *raft.MemoryStorage
	raft    *raft.RawNode // nil until the log is loaded
	loaded  int64
	syncing *raft.Ready
	soft    raft.SoftState
	applied uint64
	reads   []raft.ReadState
	asked   map[string]bool // the requests that this node must answer
	values  fields          // by the JSON of the key
	status  fields
}

func newNode(init message) *node {
	n := &node{init: init, storage: raft.NewMemoryStorage(), asked: map[string]bool{}}
	n.self, n.names = init.body().NodeID, init.body().NodeIDs
	start := &raftpb.SnapshotMetadata{Index: new(uint64(1)), Term: new(uint64(1)), ConfState: &raftpb.ConfState{}}
	for _, name := range n.names {
		start.ConfState.Voters = append(start.ConfState.Voters, n.id(name))
	}
	empty := &raftpb.Snapshot{Metadata: start, Data: []byte("{}")}
	n.restore(record{State: &raftpb.HardState{Term: start.Term, Commit: start.Index}, Snapshot: empty})
	// What survived a kill may not be durable yet. The reply to the read follows this sync.
	n.send("wal", fields{"type": "sync", "msg_id": 1})
	n.send("wal", fields{"type": "read", "from": 1, "msg_id": 1})
	return n
}

func (n *node) load(page body) {
	var records []record
	check(json.Unmarshal(page.Entries, &records))
	for _, r := range records {
		n.restore(r)
		n.loaded++
	}
	if n.loaded < page.Last {
		n.send("wal", fields{"type": "read", "from": n.loaded + 1, "msg_id": 1})
		return
	}
	n.raft = must(raft.NewRawNode(&raft.Config{
		ID:                        n.id(n.self),
		ElectionTick:              6,
		HeartbeatTick:             1,
		Storage:                   n.storage,
		MaxSizePerMsg:             4096,
		MaxInflightMsgs:           16,
		PreVote:                   true,
		StepDownOnRemoval:         true,
		CheckQuorum:               true,
		DisableProposalForwarding: true, // a duplicated proposal would be applied twice
		Logger:                    &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)},
	}))
	n.answer(n.init, fields{"type": "init_ok", "changes_members": *withStatus})
	n.report()
}

func (n *node) restore(r record) {
	if !raft.IsEmptySnap(r.Snapshot) {
		check(n.storage.ApplySnapshot(r.Snapshot))
		n.applied, n.members, n.values = r.Snapshot.Metadata.GetIndex(), r.Snapshot.Metadata.ConfState, nil
		check(json.Unmarshal(r.Snapshot.Data, &n.values))
	}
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
		if err := n.raft.Step(decode(m)); err != raft.ErrStepPeerNotFound {
			check(err)
		}
	case m.Src != "wal":
		n.request(m)
	case m.body().Type == "read_ok":
		n.load(m.body())
	case m.body().Type != "sync_ok":
		log.Fatalf("the log has failed: %s", m.Body)
	case n.syncing != nil:
		n.finish(*n.syncing)
		n.syncing = nil
	}
	n.advance()
}

func encode(m *raftpb.Message) (encoded fields) {
	if *inProtobuf {
		encoded = fields{"data": must(proto.Marshal(m))}
	} else {
		check(json.Unmarshal(must(json.Marshal(m)), &encoded))
	}
	encoded["type"] = m.GetType().String()
	return encoded
}

func decode(m message) *raftpb.Message {
	decoded := &raftpb.Message{}
	if *inProtobuf {
		check(proto.Unmarshal(m.body().Data, decoded))
		return decoded
	}
	named := struct {
		*raftpb.Message
		Type string `json:"type"`
	}{Message: decoded}
	check(json.Unmarshal(m.Body, &named))
	decoded.Type = new(raftpb.MessageType(raftpb.MessageType_value[named.Type]))
	return decoded
}

var changes = map[string]raftpb.ConfChangeType{
	"add_member":    raftpb.ConfChangeAddNode,
	"remove_member": raftpb.ConfChangeRemoveNode,
}

func (n *node) request(m message) {
	if n.raft.BasicStatus().RaftState != raft.StateLeader {
		n.answer(m, fields{"type": "error", "code": 11})
		return
	}
	encoded := must(json.Marshal(m))
	n.asked[string(encoded)] = true
	request, isAlone := m.body(), len(n.members.Voters) == 1
	var err error
	switch change, isChange := changes[request.Type]; {
	case isChange && isAlone && change == raftpb.ConfChangeRemoveNode:
		err = raft.ErrProposalDropped
	case isChange:
		err = n.raft.ProposeConfChange(&raftpb.ConfChangeV2{
			Transition: new(raftpb.ConfChangeTransitionJointImplicit),
			Changes:    []*raftpb.ConfChangeSingle{{Type: &change, NodeId: new(n.id(request.Node))}},
			Context:    encoded,
		})
	// A single node answers ReadIndex from a commit index that a power cut may have set back.
	case request.Type == "read" && !isAlone:
		n.raft.ReadIndex(encoded)
	default:
		err = n.raft.Propose(encoded)
	}
	if err != nil {
		n.answerOnce(encoded, fields{"type": "error", "code": 11})
	}
}

// advance handles each Ready, until one must wait for its sync.
func (n *node) advance() {
	for n.raft != nil && n.syncing == nil && n.raft.HasReady() {
		ready := n.raft.Ready()
		hasSnapshot := !raft.IsEmptySnap(ready.Snapshot)
		if len(ready.Entries) > 0 || !raft.IsEmptyHardState(ready.HardState) || hasSnapshot {
			stored := []record{{ready.HardState, ready.Entries, ready.Snapshot}}
			n.send("wal", fields{"type": "append", "entries": stored})
		}
		// The commit index of a change of members must survive a power cut.
		if ready.MustSync || hasSnapshot || slices.ContainsFunc(ready.CommittedEntries, isChange) {
			n.syncing = &ready
			n.send("wal", fields{"type": "sync", "msg_id": 1})
		} else {
			n.finish(ready)
		}
	}
}

func isChange(entry *raftpb.Entry) bool {
	return entry.GetType() == raftpb.EntryConfChangeV2
}

func (n *node) finish(ready raft.Ready) {
	n.restore(record{ready.HardState, ready.Entries, ready.Snapshot})
	if ready.SoftState != nil {
		n.soft = *ready.SoftState
	}
	for _, m := range ready.Messages {
		n.send(n.name(m.GetTo()), encode(m))
	}
	for _, entry := range ready.CommittedEntries {
		n.applied = entry.GetIndex()
		if isChange(entry) {
			n.change(entry.Data)
		} else if len(entry.Data) > 0 {
			n.apply(entry.Data)
		}
	}
	n.reads = append(n.reads, ready.ReadStates...)
	for ; len(n.reads) > 0 && n.reads[0].Index <= n.applied; n.reads = n.reads[1:] {
		n.apply(n.reads[0].RequestCtx)
	}
	n.report()
	n.raft.Advance(ready)
	for _, m := range ready.Messages {
		if m.GetType() == raftpb.MsgSnap {
			n.raft.ReportSnapshot(m.GetTo(), raft.SnapshotFinish) // the leader then probes again
		}
	}
	n.compact()
}

// compact works in memory alone, because the service `wal` keeps every entry.
func (n *node) compact() {
	if n.applied >= must(n.storage.Snapshot()).Metadata.GetIndex()+snapshotEvery {
		must(n.storage.CreateSnapshot(n.applied, n.members, must(json.Marshal(n.values))))
		check(n.storage.Compact(n.applied - snapshotEvery/2))
	}
}

func (n *node) change(encoded []byte) {
	change := &raftpb.ConfChangeV2{}
	check(proto.Unmarshal(encoded, change))
	n.members = n.raft.ApplyConfChange(change)
	n.answerOnce(change.Context, fields{})
}

func (n *node) apply(encoded []byte) {
	var m message
	check(json.Unmarshal(encoded, &m))
	request, result := m.body(), fields{}
	key := string(must(json.Marshal(request.Key)))
	switch value, exists := n.values[key]; {
	case request.Type == "write":
		n.values[key] = request.Value
	case !exists:
		result = fields{"type": "error", "code": 20}
	case request.Type == "read":
		result["value"] = value
	case value != request.From:
		result = fields{"type": "error", "code": 22}
	case !*dropsCas || n.applied < 60: // late, so that faults come first
		n.values[key] = request.To
	}
	n.answerOnce(encoded, result)
}

// answerOnce answers a request if this node has received it from the client.
func (n *node) answerOnce(encoded []byte, reply fields) {
	if !n.asked[string(encoded)] {
		return
	}
	delete(n.asked, string(encoded))
	var m message
	check(json.Unmarshal(encoded, &m))
	if reply["type"] == nil {
		reply["type"] = m.body().Type + "_ok"
	}
	n.answer(m, reply)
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
		"term": hard.GetTerm(), "vote": n.name(hard.GetVote()),
		"last": must(n.storage.LastIndex()), "commit": hard.GetCommit(), "applied": n.applied,
		"voters": n.named(n.members.Voters), "old_voters": n.named(n.members.VotersOutgoing),
	}
	if *withStatus && !reflect.DeepEqual(status, n.status) {
		n.status = status
		n.send("raftdeck", status)
	}
}

func (n *node) answer(request message, reply fields) {
	reply["in_reply_to"] = request.body().MsgID
	n.send(request.Src, reply)
}

func (n *node) send(dest any, body fields) {
	check(json.NewEncoder(stdout).Encode(fields{"src": n.self, "dest": dest, "body": body}))
}

func (n *node) id(name string) uint64 {
	return uint64(slices.Index(n.names, name) + 1)
}

// name returns nil for nobody.
func (n *node) name(id uint64) any {
	if id == raft.None {
		return nil
	}
	return n.names[id-1]
}

func (n *node) named(ids []uint64) []any {
	names := []any{}
	for _, id := range ids {
		names = append(names, n.name(id))
	}
	return names
}
