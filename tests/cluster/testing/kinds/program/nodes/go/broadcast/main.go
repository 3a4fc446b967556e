// Command broadcast delivers each value in a goroutine of its own, which retries after a random sleep.
package main

import (
	"math/rand"
	"sync"
	"time"

	"nodes/peer"
)

func main() {
	var node peer.Node
	var mu sync.Mutex
	seen := map[any]bool{}
	node.Serve(func(kind string, request peer.Body) peer.Body {
		mu.Lock()
		defer mu.Unlock()
		switch kind {
		case "broadcast":
			for _, other := range node.Others {
				go deliver(&node, other, request["message"])
			}
			fallthrough
		case "gossip":
			seen[request["message"]] = true
		case "read":
			values := []any{}
			for value := range seen { // in the random order of a map
				values = append(values, value)
			}
			return peer.Body{"messages": values}
		}
		return peer.Body{}
	})
}

func deliver(node *peer.Node, dest string, value any) {
	for {
		if _, err := node.Call(dest, peer.Body{"type": "gossip", "message": value}); err == nil {
			return
		}
		time.Sleep(time.Duration(rand.Intn(200)) * time.Millisecond)
	}
}
