// Runs a random program with goroutines, channels, select, locks and tickers for each seed that it is sent.
// See test_random_programs.py. Each scene panics unless Go keeps its promises, and returns a result that does
// not depend on the order of goroutines.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"math/rand"
	"os"
	"runtime"
	"sort"
	"sync"
	"sync/atomic"
	"time"
)

const long = time.Minute

type draw = *rand.Rand
type scene func(draw) any

var (
	trace   []int
	tracing sync.Mutex
)

func must(holds bool, what string) {
	if !holds {
		panic(what)
	}
}

func fork(d draw) draw { return rand.New(rand.NewSource(d.Int63())) }

func delay(d draw) time.Duration {
	return []time.Duration{0, 1, 100, 1000, 2000, 2000, 5000, 11000}[d.Intn(8)] * time.Microsecond
}

func pause(d draw) {
	tracing.Lock()
	trace = append(trace, d.Intn(1000))
	tracing.Unlock()
	began, span := time.Now(), delay(d)
	switch d.Intn(7) {
	case 0:
		runtime.Gosched()
		return
	case 1:
		time.Sleep(span)
	case 2:
		must(!(<-time.After(span)).Before(began), "a timer tells a time before its start")
	case 3:
		limited, cancel := context.WithTimeout(context.Background(), span)
		defer cancel()
		<-limited.Done()
	case 4:
		done := make(chan bool)
		time.AfterFunc(span, func() { close(done) })
		<-done
	case 5:
		timer := time.NewTimer(long)
		must(timer.Reset(span), "a timer has fired early")
		<-timer.C
	case 6:
		if d.Intn(20) == 0 {
			runtime.GC()
		}
		return
	}
	must(time.Since(began) >= span, "a wait has ended early")
	must(time.Now().UnixMilli()-began.UnixMilli() >= span.Milliseconds()-2, "the wall clock lags")
}

func together(d draw, count int, work func(draw, int) any) []any {
	results := make([]any, count)
	var group sync.WaitGroup
	for at := range results {
		group.Add(1)
		go func(own draw, at int) {
			defer group.Done()
			results[at] = work(own, at)
		}(fork(d), at)
	}
	group.Wait()
	return results
}

func locks(d draw) any {
	var lock sync.RWMutex
	var readers, writers atomic.Int32
	return together(d, 2+d.Intn(4), func(d draw, _ int) any {
		pause(d)
		way := d.Intn(3)
		if way == 0 {
			lock.RLock()
			defer lock.RUnlock()
			readers.Add(1)
			defer readers.Add(-1)
			pause(d)
			return writers.Load()
		}
		if way == 1 {
			lock.Lock()
		}
		for way == 2 && !lock.TryLock() {
			time.Sleep(time.Millisecond)
		}
		defer lock.Unlock()
		writers.Add(1)
		pause(d)
		return readers.Load() + writers.Add(-1)
	})
}

func conditions(d draw) any {
	turn, count, order := sync.NewCond(&sync.Mutex{}), 2+d.Intn(3), []int{}
	together(d, count, func(d draw, me int) any {
		for range 2 {
			turn.L.Lock()
			for len(order)%count != me {
				turn.Wait()
			}
			pause(d)
			order = append(order, me)
			turn.Broadcast()
			turn.L.Unlock()
		}
		return nil
	})
	return order
}

func channels(d draw) any {
	pair := []chan int{make(chan int, d.Intn(3)), make(chan int, d.Intn(3))}
	count, found := 1+d.Intn(4), []int{}
	together(d, 3, func(d draw, me int) any {
		for number := 0; me < 2 && number < count; number++ {
			pause(d)
			pair[me] <- 10*me + number
		}
		for span := delay(d) + time.Microsecond; me == 2 && len(found) < 2*count; {
			select {
			case value := <-pair[0]:
				found = append(found, value)
			case value := <-pair[1]:
				found = append(found, value)
			case <-time.After(span):
			}
		}
		return nil
	})
	sort.SliceStable(found, func(a, b int) bool { return found[a]/10 < found[b]/10 })
	return found
}

func tickers(d draw) any {
	began, period, count := time.Now(), delay(d)+100*time.Microsecond, 1+d.Intn(4)
	ticker := time.NewTicker(period)
	defer ticker.Stop()
	for tick := 1; tick <= count; tick++ {
		select {
		case <-ticker.C:
		case <-time.After(long):
			panic("a ticker has stopped")
		}
		must(time.Since(began) >= time.Duration(tick)*period, "a tick has come early")
		pause(d)
	}
	return count
}

func polls(d draw) any {
	var isDone atomic.Bool
	time.AfterFunc(delay(d), func() { isDone.Store(true) })
	for !isDone.Load() {
		runtime.Gosched()
	}
	return true
}

func pipes(d draw) any {
	reader, writer := io.Pipe()
	go func(own draw) {
		for at := own.Intn(4); at >= 0; at-- {
			pause(own)
			writer.Write([]byte{byte('a' + at)})
		}
		writer.Close()
	}(fork(d))
	text, _ := io.ReadAll(reader)
	return string(text)
}

func depth(d draw, left int) int {
	if left == 0 {
		pause(d)
		return 0
	}
	return 1 + depth(d, left-1)
}

func recursion(d draw) any { return depth(d, 1<<d.Intn(18)) }

func nested(d draw) any {
	scenes := []scene{locks, conditions, channels, tickers, polls, pipes, recursion, nested}
	return together(d, 1+d.Intn(4), func(d draw, _ int) any { return scenes[d.Intn(len(scenes))](d) })
}

func main() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var message struct {
			Src, Dest string
			Body      map[string]any
		}
		must(json.Unmarshal(lines.Bytes(), &message) == nil, "a message is not JSON")
		body := map[string]any{"type": message.Body["type"].(string) + "_ok", "in_reply_to": message.Body["msg_id"]}
		if seed, isThere := message.Body["program"].(float64); isThere {
			trace = nil
			body["result"] = nested(rand.New(rand.NewSource(int64(seed))))
			body["errors"], body["trace"] = []string{}, append(trace, int(time.Now().UnixMilli()))
		}
		json.NewEncoder(os.Stdout).Encode(map[string]any{"src": message.Dest, "dest": message.Src, "body": body})
	}
}
