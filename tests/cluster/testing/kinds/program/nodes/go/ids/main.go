// Command ids serves unique-ids from the wall clock and crypto/rand, with a pool of workers.
// Its parser is strict, and it writes each reply in two parts with a sleep between them.
package main

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"time"
)

type request struct {
	ID        int
	Src, Dest string
	Body      struct {
		Type    string
		MsgID   int      `json:"msg_id"`
		NodeID  string   `json:"node_id"`
		NodeIDs []string `json:"node_ids"`
	}
}

func main() {
	requests, replies := make(chan request), make(chan string)
	for range 4 {
		go work(requests, replies)
	}
	go func() {
		for reply := range replies {
			fmt.Print(reply)
			time.Sleep(time.Millisecond)
			fmt.Println()
		}
	}()
	stdin := json.NewDecoder(os.Stdin)
	stdin.DisallowUnknownFields()
	for stdin.More() {
		var r request
		if err := stdin.Decode(&r); err != nil {
			log.Fatal(err)
		}
		requests <- r
	}
}

func work(requests <-chan request, replies chan<- string) {
	var worker [8]byte
	if _, err := rand.Read(worker[:]); err != nil {
		log.Fatal(err)
	}
	for r := range requests {
		replies <- fmt.Sprintf(
			`{"src":%q,"dest":%q,"body":{"type":"%s_ok","in_reply_to":%d,"id":"%x-%d"}}`,
			r.Dest, r.Src, r.Body.Type, r.Body.MsgID, worker, time.Now().UnixNano(),
		)
	}
}
