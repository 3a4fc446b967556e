// The load of worker.py for the real BadgerDB and bbolt: peers badger|bbolt DIRECTORY.
package main

import (
	"bufio"
	"fmt"
	"math/rand"
	"os"
	"sort"
	"time"

	badger "github.com/dgraph-io/badger"
	bolt "go.etcd.io/bbolt"
)

const valueBytes, batch, reads, writes = 1008, 100, 2000, 50

type pair struct{ key, value []byte }

// write is one synced transaction.
type store struct {
	write func([]pair) error
	read  func([]byte) error
}

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func openBadger(directory string) store {
	// Versions differ in these two defaults. Without them Badger is neither durable nor separates values.
	db, err := badger.Open(badger.DefaultOptions(directory).WithSyncWrites(true).WithValueThreshold(256).WithLogger(nil))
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

func medianMs(count, keys int, work func(pair) error) float64 {
	times := make([]float64, count)
	for i := range times {
		one := pairOf(rand.Intn(keys))
		began := time.Now()
		must(work(one))
		times[i] = 1e3 * time.Since(began).Seconds()
	}
	sort.Float64s(times)
	return times[count/2]
}

func main() {
	rand.Read(noise)
	db := map[string]func(string) store{"badger": openBadger, "bbolt": openBolt}[os.Args[1]](os.Args[2])
	fmt.Println("{}")
	keys := 0
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		verb, wanted, puts, seconds := "", 0, 0, 0.0
		fmt.Sscan(lines.Text(), &verb, &wanted)
		if verb == "probe" {
			read := medianMs(reads, keys, func(one pair) error { return db.read(one.key) })
			write := medianMs(writes, keys, func(one pair) error { return db.write([]pair{one}) })
			fmt.Printf("{\"read_ms\": %g, \"write_ms\": %g}\n", read, write)
			continue
		}
		for keys < wanted {
			pairs := make([]pair, batch)
			for i := range pairs {
				if puts++; puts%5 == 0 {
					pairs[i] = pairOf(rand.Intn(keys))
				} else {
					pairs[i] = pairOf(keys)
					keys++
				}
			}
			began := time.Now()
			must(db.write(pairs))
			seconds += time.Since(began).Seconds()
		}
		fmt.Printf("{\"puts\": %d, \"seconds\": %g}\n", puts, seconds)
	}
}
