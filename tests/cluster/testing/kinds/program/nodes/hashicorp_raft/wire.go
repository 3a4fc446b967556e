package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"math/rand"
	"os"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const callTimeout = 250 * time.Millisecond

// calls makes an empty request of each type.
var calls = map[string]func() any{
	"AppendEntries":   func() any { return &raft.AppendEntriesRequest{} },
	"RequestVote":     func() any { return &raft.RequestVoteRequest{} },
	"RequestPreVote":  func() any { return &raft.RequestPreVoteRequest{} },
	"InstallSnapshot": func() any { return &raft.InstallSnapshotRequest{} },
	"TimeoutNow":      func() any { return &raft.TimeoutNowRequest{} },
}

// A wire is the library's transport, on stdin and stdout.
type wire struct {
	name     string
	incoming chan raft.RPC
	lock     sync.Mutex
	lastID   int
	waiting  map[int]chan []byte
}

func newWire() *wire {
	// A reply to an earlier life of this node must match no request.
	return &wire{incoming: make(chan raft.RPC), lastID: rand.Intn(1 << 30), waiting: map[int]chan []byte{}}
}

func (w *wire) send(dest string, body fields) {
	w.lock.Lock()
	defer w.lock.Unlock()
	check(json.NewEncoder(os.Stdout).Encode(fields{"src": w.name, "dest": dest, "body": body}))
}

func (w *wire) reply(dest string, request header, body fields) {
	if body["type"] == nil {
		body["type"] = request.Type + "_ok"
	}
	body["in_reply_to"] = request.MsgID
	w.send(dest, body)
}

// ask returns the body of the reply, or nil after the timeout.
func (w *wire) ask(dest string, body fields, timeout <-chan time.Time) []byte {
	replies := make(chan []byte, 1)
	w.lock.Lock()
	w.lastID++
	body["msg_id"], w.waiting[w.lastID] = w.lastID, replies
	w.lock.Unlock()
	w.send(dest, body)
	select {
	case reply := <-replies:
		return reply
	case <-timeout:
		return nil
	}
}

func (w *wire) replied(id int, body []byte) {
	w.lock.Lock()
	defer w.lock.Unlock()
	if replies, found := w.waiting[id]; found {
		delete(w.waiting, id)
		replies <- body
	}
}

func (w *wire) serve(m message, head header) {
	request, responses := calls[head.Type](), make(chan raft.RPCResponse, 1)
	check(json.Unmarshal(m.Body, request))
	data := decoded[struct{ Data []byte }](m.Body).Data
	w.incoming <- raft.RPC{Command: request, Reader: bytes.NewReader(data), RespChan: responses}
	if response := <-responses; response.Error == nil {
		w.reply(m.Src, head, asFields(response.Response))
	}
}

func (w *wire) call(dest raft.ServerID, kind string, body fields, response any) error {
	body["type"] = kind
	reply := w.ask(string(dest), body, time.After(callTimeout))
	if reply == nil {
		return errors.New("timeout")
	}
	return json.Unmarshal(reply, response)
}

func asFields(value any) fields {
	return decoded[fields](must(json.Marshal(value)))
}

func (w *wire) AppendEntries(to raft.ServerID, _ raft.ServerAddress, request *raft.AppendEntriesRequest, response *raft.AppendEntriesResponse) error {
	return w.call(to, "AppendEntries", asFields(request), response)
}

func (w *wire) RequestVote(to raft.ServerID, _ raft.ServerAddress, request *raft.RequestVoteRequest, response *raft.RequestVoteResponse) error {
	return w.call(to, "RequestVote", asFields(request), response)
}

func (w *wire) RequestPreVote(to raft.ServerID, _ raft.ServerAddress, request *raft.RequestPreVoteRequest, response *raft.RequestPreVoteResponse) error {
	return w.call(to, "RequestPreVote", asFields(request), response)
}

func (w *wire) TimeoutNow(to raft.ServerID, _ raft.ServerAddress, request *raft.TimeoutNowRequest, response *raft.TimeoutNowResponse) error {
	return w.call(to, "TimeoutNow", asFields(request), response)
}

func (w *wire) InstallSnapshot(to raft.ServerID, _ raft.ServerAddress, request *raft.InstallSnapshotRequest, response *raft.InstallSnapshotResponse, data io.Reader) error {
	body := asFields(request)
	body["Data"] = must(io.ReadAll(data))
	return w.call(to, "InstallSnapshot", body, response)
}

func (w *wire) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (w *wire) Consumer() <-chan raft.RPC                                  { return w.incoming }
func (w *wire) LocalAddr() raft.ServerAddress                              { return raft.ServerAddress(w.name) }
func (w *wire) EncodePeer(_ raft.ServerID, peer raft.ServerAddress) []byte { return []byte(peer) }
func (w *wire) DecodePeer(peer []byte) raft.ServerAddress                  { return raft.ServerAddress(peer) }
func (w *wire) SetHeartbeatHandler(func(raft.RPC))                         {}
