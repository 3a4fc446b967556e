// The load of cluster/bench/engines/worker.py for the stores in Go: badger, badger-defaults, bbolt and ledger-go.
package main

import (
	"bufio"
	"fmt"
	"math/rand"
	"os"
	"runtime"
	"sort"
	"time"

	badger "github.com/dgraph-io/badger/v4"
	bolt "go.etcd.io/bbolt"
)

const valueBytes, batch, reads, writes = 1008, 100, 2000, 50

type pair struct{ key, value []byte }

// write is one transaction. All stores but badger-defaults sync it.
type store struct {
	write func([]pair) error
	read  func([]byte) error
}

func openBadger(directory string) store {
	return openBadgerWith(badger.DefaultOptions(directory).WithSyncWrites(true).WithValueThreshold(separateBytesMin))
}

// With its defaults, which the paper uses, Badger neither syncs a write nor separates values.
func openBadgerDefaults(directory string) store {
	return openBadgerWith(badger.DefaultOptions(directory))
}

func openBadgerWith(options badger.Options) store {
	db, err := badger.Open(options.WithLogger(nil))
	must(err)
	write := func(pairs []pair) error {
		return db.Update(func(tx *badger.Txn) error {
			for _, one := range pairs {
				must(tx.Set(one.key, one.value))
			}
			return nil
		})
	}
	read := func(key []byte) error {
		return db.View(func(tx *badger.Txn) error {
			item, err := tx.Get(key)
			must(err)
			_, err = item.ValueCopy(nil)
			return err
		})
	}
	return store{write, read}
}

func openBolt(directory string) store {
	db, err := bolt.Open(directory+"/db", 0600, &bolt.Options{NoFreelistSync: true}) // as etcd does
	must(err)
	name, copied := []byte("keys"), make([]byte, valueBytes)
	write := func(pairs []pair) error {
		return db.Update(func(tx *bolt.Tx) error {
			bucket, err := tx.CreateBucketIfNotExists(name)
			must(err)
			for _, one := range pairs {
				must(bucket.Put(one.key, one.value))
			}
			return nil
		})
	}
	read := func(key []byte) error {
		return db.View(func(tx *bolt.Tx) error {
			copy(copied, tx.Bucket(name).Get(key))
			return nil
		})
	}
	return store{write, read}
}

var noise = make([]byte, 1<<20)

func pairOf(number int) pair {
	start := rand.Intn(len(noise) - valueBytes)
	return pair{[]byte(fmt.Sprintf("%016x", uint64(number)*0x9E3779B97F4A7C15)), noise[start : start+valueBytes]}
}

// medianMs repeats some work at least `count` times, and for at least `seconds`.
func medianMs(count int, seconds float64, next func() pair, work func(pair) error) float64 {
	var times []float64
	for first := time.Now(); len(times) < count || time.Since(first).Seconds() < seconds; {
		one := next()
		began := time.Now()
		must(work(one))
		times = append(times, 1e3*time.Since(began).Seconds())
	}
	sort.Float64s(times)
	return times[len(times)/2]
}

type worker struct {
	store
	keys, singles int
}

func (w *worker) oldPair() pair { return pairOf(rand.Intn(w.keys)) }

func (w *worker) put(one pair) error { return w.write([]pair{one}) }

func (w *worker) grow(keys int) {
	puts, seconds := 0, 0.0
	for w.keys < keys {
		pairs := make([]pair, batch)
		for i := range pairs {
			if puts++; puts%5 == 0 {
				pairs[i] = w.oldPair()
			} else {
				pairs[i] = pairOf(w.keys)
				w.keys++
			}
		}
		began := time.Now()
		must(w.write(pairs))
		seconds += time.Since(began).Seconds()
	}
	fmt.Printf("{\"puts\": %d, \"seconds\": %g}\n", puts, seconds)
}

func (w *worker) insert(count, putBytes int) {
	next := func() pair {
		w.singles++
		one := pairOf(-w.singles)
		return pair{one.key, one.value[:putBytes-len(one.key)]}
	}
	fmt.Printf("{\"single_ms\": %g}\n", medianMs(count, 0, next, w.put))
}

// probe also reports MemStats.Alloc, as the paper does, but collects the garbage first.
func (w *worker) probe(seconds float64) {
	read := medianMs(reads, seconds, w.oldPair, func(one pair) error { return w.read(one.key) })
	write := medianMs(writes, 0, w.oldPair, w.put)
	var memory runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&memory)
	fmt.Printf("{\"read_ms\": %g, \"write_ms\": %g, \"heap_mb\": %g}\n", read, write, float64(memory.Alloc)/1e6)
}

func bench(name, directory string) {
	rand.Read(noise)
	open := map[string]func(string) store{"badger": openBadger, "badger-defaults": openBadgerDefaults, "bbolt": openBolt, "ledger-go": openLedger}
	w := &worker{store: open[name](directory)}
	fmt.Println("{}")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		verb, amount, putBytes := "", 0.0, 0
		fmt.Sscan(lines.Text(), &verb, &amount, &putBytes)
		switch verb {
		case "grow":
			w.grow(int(amount))
		case "insert":
			w.insert(int(amount), putBytes)
		case "probe":
			w.probe(amount)
		default:
			must(fmt.Errorf("unknown request %q", verb))
		}
	}
}
