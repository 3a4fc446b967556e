// Your Raft node. It serves a key-value store (the workload lin-kv).
//
// Write the empty methods stage by stage, with Figure 2 of the Raft paper beside you. You choose the
// fields of the messages between nodes, but each needs a type and a term. Test a stage with:
//
//	go build my_raft.go && raftdeck test raft-election --bin ./my_raft
//
// The later stages are raft-replication, raft-partitions, raft-persistence and raft-power-cuts.
// `raftdeck lesson own-raft` explains them. Stage 1 also needs heartbeats: the messages of
// sendEntries and onAppendRequest, still without entries.
//
// The simulator searches for rare bugs, and repeats each one. It needs a build for WASI:
//
//	GOOS=wasip1 GOARCH=wasm go build -o my_raft.wasm my_raft.go && raftdeck sim run --bin my_raft.wasm
package main

import (
	"bufio"
	"encoding/json"
	"log"
	"maps"
	"os"
	"slices"
	"time"
)

const (
	heartbeat = 50 * time.Millisecond
	election  = 300 * time.Millisecond // draw an election timeout between this and twice as much
	batchMax  = 64                     // entries in one message
)

// Fields is a body that needs no type of its own.
type Fields = map[string]any

// RPC is the body of a message between nodes. Add the fields that you need.
type RPC struct {
	Type string `json:"type"`
	Term int    `json:"term"`
}

// Request is a client's read, write or cas.
type Request struct {
	Type  string `json:"type"`
	MsgID int    `json:"msg_id"`
	Key   any    `json:"key"`
	Value any    `json:"value,omitempty"`
	From  any    `json:"from,omitempty"`
	To    any    `json:"to,omitempty"`
}

// Entry is an entry of Raft's log.
type Entry struct {
	Term    int     `json:"term"`
	Client  string  `json:"client"`
	Request Request `json:"request"`
}

// Record is a change in the write-ahead log: a term and a vote, or an entry and its index.
type Record struct {
	Term  int    `json:"term,omitempty"`
	Vote  string `json:"vote,omitempty"`
	Index int    `json:"index,omitempty"`
	Entry *Entry `json:"entry,omitempty"`
}

// Held is a message that waits until so many records are durable. It must not share a slice with the log.
type Held struct {
	records int
	dest    string
	body    any
}

// Node is one member. A single goroutine calls all methods, so there are no locks.
type Node struct {
	name     string
	peers    []string
	majority int

	// This state must survive a crash. The log begins at index 1; entry 0 is a placeholder.
	term int
	vote string // empty for nobody
	log  []Entry

	// This state begins anew after a crash.
	role, leader    string
	commit, applied int
	values          map[any]any
	votes           map[string]bool
	next            map[string]int // for each peer, the next index to send
	match           map[string]int // for each peer, the last index that it has confirmed
	deadline        time.Time      // when onTimeout is called

	// Numbers of records in the write-ahead log, and the messages that wait for their sync.
	stored, syncing, synced int
	outbox                  []Held
	status                  Fields
}

// last returns the index of the last entry.
func (n *Node) last() int {
	return len(n.log) - 1
}

// ---- Stage 1: election ----

// resetElectionTimer sets the deadline to a random election timeout from now, so that votes seldom split.
func (n *Node) resetElectionTimer() {
	n.deadline = time.Now().Add(election)
}

// onTimeout makes a leader send heartbeats. Any other node begins a term, and sends vote_request to all.
func (n *Node) onTimeout() {
	n.resetElectionTimer()
}

// seeTerm makes the node a follower if the term is newer. It runs before each message of a peer.
func (n *Node) seeTerm(term int) {
}

// onVoteRequest sends vote_reply. It grants one vote per term, and only for a log as new as ours (§5.4.1).
func (n *Node) onVoteRequest(peer string, rpc RPC) {
}

// onVoteReply counts a vote that was granted for the current candidacy.
func (n *Node) onVoteReply(peer string, rpc RPC) {
}

// countVote makes the node the leader once a majority has voted for it.
func (n *Node) countVote(voter string) {
}

// replicate sends append_request to every peer, and sets the deadline for the next heartbeat.
func (n *Node) replicate() {
}

// ---- Stage 2: replication. Stage 3 tests the same methods with partitions. ----

// onRequest appends a client's request to a leader's log. Any other node answers with error 11.
func (n *Node) onRequest(client string, request Request) {
}

// sendEntries sends the entries that a peer lacks, with the index and term of the one before them.
func (n *Node) sendEntries(peer string) {
}

// onAppendRequest follows a current leader, takes its entries if they continue our log, and sends append_reply.
func (n *Node) onAppendRequest(peer string, rpc RPC) {
}

// onAppendReply notes how far a peer's log matches ours. After a refusal, it sends earlier entries.
func (n *Node) onAppendReply(peer string, rpc RPC) {
}

// advanceCommit commits the last entry that a majority has, if it is of the current term (§5.4.2).
func (n *Node) advanceCommit() {
}

// commitUntil raises the commit index, and executes the new entries. Their leader answers the clients.
func (n *Node) commitUntil(index int) {
}

// ---- Stage 4: persistence ----

// saveVote sets the term and the vote. From stage 4 on, it stores them too.
func (n *Node) saveVote(term int, vote string) {
	n.term, n.vote = term, vote
}

// saveEntry puts an entry at an index, and removes all later ones. From stage 4 on, it stores it too.
func (n *Node) saveEntry(index int, entry Entry) {
	n.log = append(n.log[:index], entry)
}

// restore repeats the change that a record describes. At the start, all stored records come here.
func (n *Node) restore(record Record) {
}

// ---- Stage 5: power cuts ----

// send sends a message. From stage 5 on, the message waits until all records stored so far are durable.
func (n *Node) send(dest string, body any) {
	n.emit(dest, body)
}

// flush asks the service wal for a sync, with a msg_id, and emits what waits no longer. It runs after each event.
func (n *Node) flush() {
}

// onSyncOK notes that the records up to the number last are durable.
func (n *Node) onSyncOK(last int) {
}

// ---- The rest is not Raft ----

// execute applies a read, write or cas to the key-value store, and returns the answer.
func (n *Node) execute(request Request) Fields {
	switch value, exists := n.values[request.Key]; {
	case request.Type == "write":
		n.values[request.Key] = request.Value
	case !exists:
		return failure(20, "no such key")
	case request.Type == "read":
		return Fields{"type": "read_ok", "value": value}
	case value != request.From:
		return failure(22, "the key has another value")
	default:
		n.values[request.Key] = request.To
	}
	return Fields{"type": request.Type + "_ok"}
}

// failure returns the body of an error.
func failure(code int, text string) Fields {
	return Fields{"type": "error", "code": code, "text": text}
}

// answer sends the answer to a request.
func (n *Node) answer(client string, request Request, body Fields) {
	body["in_reply_to"] = request.MsgID
	n.send(client, body)
}

// store appends a record to the write-ahead log. It is durable only after a sync.
func (n *Node) store(record Record) {
	n.stored++
	n.emit("wal", Fields{"type": "append", "entries": []Record{record}})
}

// emit writes a message. Standard output is only for messages; debug with log.Print.
func (n *Node) emit(dest string, body any) {
	check(json.NewEncoder(stdout).Encode(Fields{"src": n.name, "dest": dest, "body": body}))
}

// report tells raftdeck the state of this node, if it has changed.
func (n *Node) report() {
	status := Fields{
		"type": "status", "role": n.role, "term": n.term, "leader": orNull(n.leader),
		"vote": orNull(n.vote), "last": n.last(), "commit": n.commit, "applied": n.applied,
	}
	if !maps.Equal(status, n.status) {
		n.status = status
		n.send("raftdeck", status)
	}
}

// receive passes a message to its method.
func (n *Node) receive(m message) {
	if slices.Contains(n.peers, m.Src) {
		rpc := decode[RPC](m)
		handle, known := handlers[rpc.Type]
		if !known {
			log.Fatalf("add the type %q to handlers", rpc.Type)
		}
		n.seeTerm(rpc.Term)
		handle(n, m.Src, rpc)
	} else if m.Src == "wal" {
		n.onSyncOK(fromWal(m).Last)
	} else if request := decode[Request](m); slices.Contains(requestTypes, request.Type) {
		n.onRequest(m.Src, request)
	} else {
		n.answer(m.Src, request, failure(10, "this node serves only lin-kv"))
	}
}

var (
	handlers = map[string]func(*Node, string, RPC){
		"vote_request":   (*Node).onVoteRequest,
		"vote_reply":     (*Node).onVoteReply,
		"append_request": (*Node).onAppendRequest,
		"append_reply":   (*Node).onAppendReply,
	}
	requestTypes = []string{"read", "write", "cas"}
	stdout       = bufio.NewWriter(os.Stdout)
)

type message struct {
	Src  string
	Body json.RawMessage
}

type initRequest struct {
	MsgID int      `json:"msg_id"`
	Name  string   `json:"node_id"`
	Names []string `json:"node_ids"`
}

type walReply struct {
	Type    string
	Entries []Record
	Last    int
}

func decode[T any](m message) (body T) {
	check(json.Unmarshal(m.Body, &body))
	return body
}

// fromWal decodes a reply of the write-ahead log. A node that cannot store must not go on.
func fromWal(m message) walReply {
	reply := decode[walReply](m)
	if reply.Type == "error" {
		log.Fatalf("the write-ahead log has failed: %s", m.Body)
	}
	return reply
}

func orNull(name string) any {
	if name == "" {
		return nil
	}
	return name
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

// start waits for init, restores the write-ahead log page by page, and answers init.
func start(messages <-chan message) *Node {
	first := <-messages
	request := decode[initRequest](first)
	n := &Node{
		name: request.Name, majority: len(request.Names)/2 + 1, log: []Entry{{}}, role: "follower",
		values: map[any]any{}, votes: map[string]bool{}, next: map[string]int{}, match: map[string]int{},
	}
	n.peers = slices.DeleteFunc(request.Names, func(name string) bool { return name == n.name })
	for more := true; more; {
		n.emit("wal", Fields{"type": "read", "from": n.stored + 1, "msg_id": 1})
		check(stdout.Flush())
		page := fromWal(<-messages)
		for _, record := range page.Entries {
			n.restore(record)
			n.stored++
		}
		more = n.stored < page.Last
	}
	n.emit(first.Src, Fields{"type": "init_ok", "in_reply_to": request.MsgID})
	n.resetElectionTimer()
	return n
}

// readMessages passes on standard input, and ends the program with it.
func readMessages(messages chan<- message) {
	for stdin := json.NewDecoder(os.Stdin); stdin.More(); {
		var m message
		check(stdin.Decode(&m))
		messages <- m
	}
	os.Exit(0)
}

// main handles messages and timeouts, one at a time.
func main() {
	messages := make(chan message)
	go readMessages(messages)
	n := start(messages)
	for {
		if !time.Now().Before(n.deadline) {
			n.onTimeout()
		}
		n.report()
		n.flush()
		check(stdout.Flush())
		select {
		case m := <-messages:
			n.receive(m)
		case <-time.After(max(time.Until(n.deadline), time.Millisecond)):
		}
	}
}
