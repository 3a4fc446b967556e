// "save" sets keys, calls DB.Sync, and prints each key. "check" reads those keys from stdin.
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"

	"github.com/dgraph-io/badger/v4"
)

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	log.SetFlags(0)
	db, err := badger.Open(badger.DefaultOptions("db").WithLogger(nil))
	if err != nil {
		log.Print(err)
		os.Exit(10)
	}
	if os.Args[1] == "save" {
		for _, key := range []string{"a", "b"} {
			must(db.Update(func(txn *badger.Txn) error { return txn.Set([]byte(key), []byte("value")) }))
			must(db.Sync())
			fmt.Println(key)
		}
		return
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if err := db.View(func(txn *badger.Txn) error { _, err := txn.Get(lines.Bytes()); return err }); err != nil {
			log.Fatalf("%s: %v", lines.Text(), err)
		}
	}
	must(db.Close())
}
