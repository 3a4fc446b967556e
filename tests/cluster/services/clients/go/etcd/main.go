// Workers increment a counter in etcd. They take turns with a lock or with an election.
//
// Usage: etcd lock|election|unchecked-lock
package main

import (
	"context"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"clients/rounds"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const workers = 3

var turns = map[string]func(*concurrency.Session){
	"lock":           withLock,
	"election":       asLeader,
	"unchecked-lock": withUncheckedLock,
}

func withLock(session *concurrency.Session) {
	mutex := concurrency.NewMutex(session, "lock")
	retry(mutex.Lock)
	increment(session.Client(), mutex.IsOwner())
	retry(mutex.Unlock)
}

// withUncheckedLock is wrong: it ignores the timeout that a failover causes.
func withUncheckedLock(session *concurrency.Session) {
	mutex := concurrency.NewMutex(session, "lock")
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	_ = mutex.Lock(ctx)
	increment(session.Client(), mutex.IsOwner())
	retry(mutex.Unlock)
}

func asLeader(session *concurrency.Session) {
	election := concurrency.NewElection(session, "election")
	retry(func(ctx context.Context) error { return election.Campaign(ctx, "elected") })
	retry(func(ctx context.Context) error { return election.Proclaim(ctx, "working") })
	key, revision := election.Key(), election.Rev()
	retry(func(ctx context.Context) error {
		leader, err := election.Leader(ctx)
		if err == nil && string(leader.Kvs[0].Key) != key {
			log.Fatalf("violation: %s was elected, but %s leads", key, leader.Kvs[0].Key)
		}
		return err
	})
	increment(session.Client(), etcd.Compare(etcd.CreateRevision(key), "=", revision))
	// Resign forgets its key even if it fails, so each attempt needs a new Election.
	retry(func(ctx context.Context) error {
		return concurrency.ResumeElection(session, "election", key, revision).Resign(ctx)
	})
}

// increment loses an update if two workers call it at once.
func increment(client *etcd.Client, isOwner etcd.Cmp) {
	put := etcd.OpPut("counter", strconv.Itoa(counter(client)+1))
	time.Sleep(20 * time.Millisecond)
	retry(func(ctx context.Context) error {
		reply, err := client.Txn(ctx).If(isOwner).Then(put).Commit()
		if err == nil && !reply.Succeeded {
			log.Fatal("violation: a worker acted out of turn")
		}
		return err
	})
}

func counter(client *etcd.Client) (value int) {
	retry(func(ctx context.Context) error {
		reply, err := client.Get(ctx, "counter")
		if err == nil && reply.Count > 0 {
			value, err = strconv.Atoi(string(reply.Kvs[0].Value))
		}
		return err
	})
	return value
}

func retry(call func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	for err := call(ctx); err != nil; err = call(ctx) {
		if ctx.Err() != nil {
			log.Fatal("giving up: ", err)
		}
		log.Print("retrying: ", err)
		time.Sleep(100 * time.Millisecond)
	}
}

func connect() (session *concurrency.Session) {
	client, err := etcd.NewFromURLs(strings.Split(os.Getenv("ETCD_ENDPOINTS"), ","))
	if err != nil {
		log.Fatal(err)
	}
	retry(func(context.Context) error {
		session, err = concurrency.NewSession(client)
		return err
	})
	return session
}

func main() {
	takeTurn := turns[os.Args[1]]
	var sessions [workers]*concurrency.Session
	for i := range sessions {
		sessions[i] = connect()
		defer sessions[i].Close()
	}
	total := workers * rounds.Repeat(func(int) {
		var group sync.WaitGroup
		for _, session := range sessions {
			group.Go(func() { takeTurn(session) })
		}
		group.Wait()
	})
	if value := counter(sessions[0].Client()); value != total {
		log.Fatalf("violation: the counter is %d after %d increments", value, total)
	}
}
