// Command counter serves g-counter. It keeps its own sum in a file, and polls the others with a ticker.
package main

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
	"sync"
	"time"

	"nodes/peer"
)

var (
	node peer.Node
	path = filepath.Join(os.Getenv("RAFTDECK_NODE_DIR"), "sum")
	mu   sync.Mutex
	own  float64
	sums = map[string]float64{}
)

func main() {
	if text, err := os.ReadFile(path); !os.IsNotExist(err) {
		_, err = fmt.Sscan(string(text), &own)
		check(err)
	}
	node.Serve(handle)
}

func handle(kind string, request peer.Body) peer.Body {
	mu.Lock()
	defer mu.Unlock()
	switch kind {
	case "init":
		for _, other := range node.Others {
			go poll(other)
		}
	case "add":
		own += request["delta"].(float64)
		check(os.WriteFile(path+".new", fmt.Append(nil, own), 0o600))
		makeDurable(path + ".new")
		check(os.Rename(path+".new", path))
		makeDurable(filepath.Dir(path))
	case "sum":
		return peer.Body{"sum": own}
	case "read":
		total := own
		for _, sum := range sums {
			total += sum
		}
		return peer.Body{"value": total}
	}
	return peer.Body{}
}

func makeDurable(name string) {
	file, err := os.Open(name)
	check(err)
	check(file.Sync())
	check(file.Close())
}

func poll(other string) {
	for range time.Tick(300 * time.Millisecond) {
		if reply, err := node.Call(other, peer.Body{"type": "sum"}); err == nil {
			mu.Lock()
			sums[other] = max(sums[other], reply["sum"].(float64))
			mu.Unlock()
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
