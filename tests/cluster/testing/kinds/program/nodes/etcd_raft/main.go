// Command etcd_raft serves lin-kv with etcd's Raft library. It is a correct node that shares no
// code with raftdeck, so any failure that a judge reports for it is suspect.
//
// A native build opts in to virtual time. Under the WASI adapter it uses its real-time loop.
package main

import (
	"bufio"
	cryptorand "crypto/rand"
	"encoding/json"
	"flag"
	"log"
	"math/rand"
	"os"
	"time"
)

const tick = 50 * time.Millisecond

var (
	withStatus = flag.Bool("status", true, "report a status, and change members on request")
	inProtobuf = flag.Bool("protobuf", false, "send the library's messages as bytes, not as their fields")
	dropsCas   = flag.Bool("drop-cas", false, "a mistake in the store: acknowledge a cas, but keep the old value")
)

type fields = map[string]any

type message struct {
	Src  string
	Now  *int64
	Body json.RawMessage
}

type body struct {
	Type                 string
	MsgID                int             `json:"msg_id"`
	NodeID               string          `json:"node_id,omitempty"`
	NodeIDs              []string        `json:"node_ids,omitempty"`
	Seed, Last           int64           `json:",omitempty"`
	Key, Value, From, To any             `json:",omitempty"`
	Node                 string          `json:",omitempty"`
	Data                 []byte          `json:",omitempty"`
	Entries              json.RawMessage `json:",omitempty"`
}

func (m message) body() (b body) {
	check(json.Unmarshal(m.Body, &b))
	return b
}

var (
	stdin  = json.NewDecoder(os.Stdin)
	stdout = bufio.NewWriter(os.Stdout)
)

func main() {
	flag.Parse()
	if first := read(); first.Now == nil {
		onRealTime(first)
	} else {
		onVirtualTime(first)
	}
}

func onRealTime(first message) {
	messages := make(chan message)
	go func() {
		for {
			messages <- read()
		}
	}()
	n, ticker := newNode(first), time.NewTicker(tick)
	for {
		check(stdout.Flush())
		select {
		case m := <-messages:
			n.receive(m)
		case <-ticker.C:
			n.tick()
		}
	}
}

func onVirtualTime(first message) {
	var n *node
	var wake int64
	for m := first; ; m = read() {
		if m.body().Type == "init" {
			// The library draws its election timeouts from this reader.
			cryptorand.Reader = rand.New(rand.NewSource(m.body().Seed))
			n, wake = newNode(m), *m.Now+1+m.body().Seed%tick.Milliseconds()
		} else if m.Src != "raftdeck" {
			n.receive(m)
		}
		if *m.Now >= wake {
			n.tick()
			wake = *m.Now + tick.Milliseconds()
		}
		n.send("raftdeck", fields{"type": "done", "wake": wake, "reset": true})
		check(stdout.Flush())
	}
}

func read() (m message) {
	if !stdin.More() {
		os.Exit(0)
	}
	check(stdin.Decode(&m))
	return m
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
