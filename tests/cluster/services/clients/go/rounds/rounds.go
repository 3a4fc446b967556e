// Package rounds lets kill_leaders.py decide how long a program works.
package rounds

import (
	"fmt"
	"io"
	"os"
	"sync/atomic"
)

// Repeat calls work until standard input ends, and returns the number of calls.
func Repeat(work func(round int)) int {
	var ended atomic.Bool
	go func() {
		io.Copy(io.Discard, os.Stdin)
		ended.Store(true)
	}()
	round := 0
	for ; !ended.Load(); round++ {
		work(round)
		fmt.Println("round", round)
	}
	return round
}
