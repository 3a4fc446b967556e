// Command hashicorp_raft serves lin-kv with hashicorp/raft. The messages between nodes are the
// library's own structures, as JSON. It uses goroutines and timers, so build it for WASI.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"io"
	"log"
	"os"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

var (
	withStatus = flag.Bool("status", true, "report a status, and change members on request")
	dropsCas   = flag.Bool("drop-cas", false, "a mistake in the store: acknowledge a cas, but keep the old value")
)

type fields = map[string]any

type message struct {
	Src  string
	Body json.RawMessage
}

type header struct {
	Type      string
	MsgID     int      `json:"msg_id"`
	InReplyTo int      `json:"in_reply_to"`
	NodeID    string   `json:"node_id"`
	NodeIDs   []string `json:"node_ids"`
	Node      string
}

type node struct {
	wire    *wire
	disk    *disk
	raft    *raft.Raft
	started sync.WaitGroup
}

func main() {
	flag.Parse()
	stdin := json.NewDecoder(os.Stdin)
	n := &node{wire: newWire()}
	n.started.Add(1)
	for stdin.More() {
		var m message
		check(stdin.Decode(&m))
		switch head := decoded[header](m.Body); {
		case head.InReplyTo != 0:
			n.wire.replied(head.InReplyTo, m.Body)
		case head.Type == "init":
			n.wire.name = head.NodeID
			go n.start(m.Src, head)
		case calls[head.Type] != nil:
			go n.wire.serve(m, head)
		default:
			go func() { n.wire.reply(m.Src, head, n.answer(m, head)) }()
		}
	}
}

func (n *node) start(client string, init header) {
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(init.NodeID)
	config.Logger = hclog.New(&hclog.LoggerOptions{Output: io.Discard, Level: hclog.Off})
	config.HeartbeatTimeout, config.ElectionTimeout = 500*time.Millisecond, 500*time.Millisecond
	config.LeaderLeaseTimeout, config.CommitTimeout = 500*time.Millisecond, 200*time.Millisecond
	config.SnapshotThreshold, config.TrailingLogs, config.SnapshotInterval = 8, 4, 500*time.Millisecond
	config.ShutdownOnRemove = false

	// Every node begins with the same first entry, so it need not be on the disk.
	n.disk = newDisk(n.wire)
	var members raft.Configuration
	for _, name := range init.NodeIDs {
		members.Servers = append(members.Servers, raft.Server{ID: raft.ServerID(name), Address: raft.ServerAddress(name)})
	}
	check(raft.BootstrapCluster(config, n.disk.InmemStore, n.disk.InmemStore, n.disk, n.wire, members))
	n.disk.load()
	n.raft = must(raft.NewRaft(config, &store{values: fields{}}, n.disk, n.disk, n.disk, n.wire))
	n.started.Done()
	n.wire.reply(client, init, fields{"changes_members": *withStatus})
	if *withStatus {
		n.report()
	}
}

func (n *node) answer(m message, head header) fields {
	n.started.Wait()
	if n.raft.State() != raft.Leader {
		return failure(11)
	}
	var future raft.Future
	switch id := raft.ServerID(head.Node); head.Type {
	case "add_member":
		future = n.raft.AddVoter(id, raft.ServerAddress(id), 0, 0)
	case "remove_member":
		future = n.raft.RemoveServer(id, 0, 0)
	default:
		future = n.raft.Apply(m.Body, 0)
	}
	if err := future.Error(); errors.Is(err, raft.ErrNotLeader) {
		return failure(11)
	} else if err != nil {
		return failure(13)
	}
	if head.Node != "" {
		return fields{}
	}
	return future.(raft.ApplyFuture).Response().(fields)
}

var roles = map[raft.RaftState]string{raft.Follower: "follower", raft.Candidate: "candidate", raft.Leader: "leader"}

// report polls, because the library announces neither a new term nor a new commit index.
func (n *node) report() {
	var reported fields
	for range time.Tick(100 * time.Millisecond) {
		voters := []string{}
		for _, server := range n.raft.GetConfiguration().Configuration().Servers {
			voters = append(voters, string(server.ID))
		}
		slices.Sort(voters)
		status := fields{
			"type": "status", "role": roles[n.raft.State()], "term": n.raft.CurrentTerm(), "leader": nil,
			"last": n.raft.LastIndex(), "commit": n.raft.CommitIndex(), "voters": voters,
		}
		if _, leader := n.raft.LeaderWithID(); leader != "" {
			status["leader"] = leader
		}
		if !reflect.DeepEqual(status, reported) {
			reported = status
			n.wire.send("raftdeck", status)
		}
	}
}

func failure(code int) fields {
	return fields{"type": "error", "code": code}
}

func decoded[T any](encoded []byte) (value T) {
	check(json.Unmarshal(encoded, &value))
	return value
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
