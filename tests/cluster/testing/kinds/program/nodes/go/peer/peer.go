// Package peer is a small library for nodes: a goroutine for each request, and blocking calls.
package peer

import (
	"bufio"
	"context"
	"encoding/json"
	"log"
	"os"
	"sync"
	"time"
)

// Body is the body of a message.
type Body = map[string]any

type message struct {
	Src  string `json:"src"`
	Dest string `json:"dest"`
	Body Body   `json:"body"`
}

// Node is ready to use. Its names are set before the first handler runs.
type Node struct {
	Name    string
	Others  []string
	mu      sync.Mutex
	lastID  float64
	pending sync.Map
}

// Serve answers each request with what handle returns, until stdin ends.
func (n *Node) Serve(handle func(kind string, request Body) Body) {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var m message
		if err := json.Unmarshal(lines.Bytes(), &m); err != nil {
			log.Fatal(err)
		}
		if id, isReply := m.Body["in_reply_to"]; isReply {
			if waiting, ok := n.pending.LoadAndDelete(id); ok {
				waiting.(chan Body) <- m.Body
			}
			continue
		}
		kind := m.Body["type"].(string)
		if kind == "init" {
			n.init(m.Body)
		}
		go func() {
			reply := handle(kind, m.Body)
			reply["type"], reply["in_reply_to"] = kind+"_ok", m.Body["msg_id"]
			n.send(m.Src, reply)
		}()
	}
}

// Call sends a request, and waits half a second for its reply.
func (n *Node) Call(dest string, request Body) (Body, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
	defer cancel()
	n.mu.Lock()
	n.lastID++
	request["msg_id"] = n.lastID
	n.mu.Unlock()
	replies := make(chan Body, 1)
	n.pending.Store(request["msg_id"], replies)
	defer n.pending.Delete(request["msg_id"])
	n.send(dest, request)
	select {
	case reply := <-replies:
		return reply, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (n *Node) init(body Body) {
	n.Name = body["node_id"].(string)
	for _, name := range body["node_ids"].([]any) {
		if name != n.Name {
			n.Others = append(n.Others, name.(string))
		}
	}
}

func (n *Node) send(dest string, body Body) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if err := json.NewEncoder(os.Stdout).Encode(message{n.Name, dest, body}); err != nil {
		log.Fatal(err)
	}
}
