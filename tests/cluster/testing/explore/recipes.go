// Five recipes of etcd's Go client, each with retries, for raftdeck run --explore.
//
// Usage: recipes mutex|election|stm|queue|barrier setup|run|check
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
)

var client *etcd.Client

var recipes = map[string]map[string]func(){
	"mutex":    {"setup": addRival, "run": func() { takeTurn(mutex) }, "check": checkTurn},
	"election": {"setup": addRival, "run": func() { takeTurn(election) }, "check": checkTurn},
	"stm":      {"setup": func() { put("balance", "0") }, "run": deposit, "check": checkDeposit},
	"queue":    {"setup": func() { enqueue("first") }, "run": useQueue, "check": checkQueue},
	"barrier":  {"setup": func() {}, "run": useBarrier, "check": checkBarrier},
}

func main() {
	var err error
	client, err = etcd.New(etcd.Config{Endpoints: strings.Split(os.Getenv("ETCD_ENDPOINTS"), ",")})
	if err != nil {
		log.Fatal(err)
	}
	if code := os.Getenv("RAFTDECK_EXIT_CODE"); code != "" && code != "0" {
		log.Fatal("the command failed")
	}
	recipes[os.Args[1]][os.Args[2]]()
}

// A turn is a lock or a candidacy of one session.
type turn struct {
	acquire, release func(context.Context) error
	isOwner          func() etcd.Cmp
}

func mutex(session *concurrency.Session) turn {
	m := concurrency.NewMutex(session, "turn")
	return turn{m.Lock, m.Unlock, m.IsOwner}
}

func election(session *concurrency.Session) turn {
	e := concurrency.NewElection(session, "turn")
	return turn{
		func(ctx context.Context) error { return e.Campaign(ctx, "me") },
		e.Resign,
		func() etcd.Cmp { return etcd.Compare(etcd.CreateRevision(e.Key()), "=", e.Rev()) },
	}
}

// addRival stands for another process that has the turn. Its key has no lease, so it outlives expire-lease.
func addRival() { put("turn/rival", "") }

// takeTurn waits for the rival, makes a fenced write and releases the turn. It replaces a session that has expired.
func takeTurn(newTurn func(*concurrency.Session) turn) {
	expiredInLine := false
	afterFirstWatch(func() {
		retry(func(ctx context.Context) error {
			reply, err := client.Txn(ctx).Then(etcd.OpDelete("turn/rival"), etcd.OpGet("turn/", etcd.WithPrefix())).Commit()
			if err == nil {
				left, line := reply.Responses[0].GetResponseDeleteRange(), reply.Responses[1].GetResponseRange()
				expiredInLine = left.Deleted == 1 && line.Count == 0
			}
			return err
		})
	})
	for done := false; !done; expiredInLine = false {
		t := newTurn(newSession())
		if retry(t.acquire, concurrency.ErrSessionExpired, rpctypes.ErrLeaseNotFound) != nil {
			continue
		}
		retry(func(ctx context.Context) error {
			reply, err := client.Txn(ctx).If(t.isOwner()).Then(etcd.OpPut("work", "done")).Commit()
			done = err == nil && reply.Succeeded
			return err
		})
		// Any lease may expire during a turn, but this one was gone before the turn began.
		require(done || !expiredInLine, "a session that had expired got the turn")
		retry(t.release)
	}
}

// newSession returns a session that stays open, as in a service, so that closing it cannot hide a failed release.
func newSession() (session *concurrency.Session) {
	retry(func(ctx context.Context) error {
		lease, err := client.Grant(ctx, 60)
		if err == nil {
			session, err = concurrency.NewSession(client, concurrency.WithLease(lease.ID))
		}
		return err
	})
	return session
}

func checkTurn() {
	require(values("work") == "done", "the work is not done")
	require(len(get("turn/").Kvs) == 0, "the turn was released, but its key remains")
}

// deposit writes a receipt in the same transaction, because a commit that fails may have been applied.
func deposit() {
	apply := func(stm concurrency.STM) error {
		if stm.Get("receipt") != "" {
			return nil
		}
		balance, err := strconv.Atoi(stm.Get("balance"))
		stm.Put("balance", strconv.Itoa(balance+10))
		stm.Put("receipt", "booked")
		return err
	}
	retry(func(ctx context.Context) error {
		_, err := concurrency.NewSTM(client, apply, concurrency.WithAbortContext(ctx))
		return err
	})
}

func checkDeposit() { require(values("balance") == "10", "the deposit was not booked once") }

func enqueue(item string) {
	retry(func(context.Context) error { return recipe.NewQueue(client, "queue").Enqueue(item) })
}

func useQueue() {
	enqueue("second")
	retry(func(context.Context) error {
		item, err := recipe.NewQueue(client, "queue").Dequeue()
		fmt.Println(item)
		return err
	})
}

// checkQueue accepts duplicates, which a retry of Enqueue may add.
func checkQueue() {
	delivered, _ := io.ReadAll(os.Stdin)
	items := string(delivered) + values("queue/")
	require(strings.Contains(items, "first") && strings.Contains(items, "second"), "an item is lost")
}

func useBarrier() {
	barrier := recipe.NewBarrier(client, "barrier")
	retry(func(context.Context) error { return barrier.Hold() }, recipe.ErrKeyExists)
	var releasing atomic.Bool
	afterFirstWatch(func() {
		// The delay gives Wait the time to return too early.
		time.AfterFunc(time.Second, func() {
			releasing.Store(true)
			retry(func(context.Context) error { return barrier.Release() })
		})
	})
	retry(func(context.Context) error { return barrier.Wait() })
	require(releasing.Load(), "Wait returned while the barrier was held")
}

func checkBarrier() {
	require(len(get("barrier").Kvs) == 0, "Wait returned while the barrier was held")
}

// afterFirstWatch calls action when a recipe begins to wait. This keeps the order of requests the same in each run.
func afterFirstWatch(action func()) {
	client.Watcher = watcher{client.Watcher, sync.OnceFunc(action)}
}

type watcher struct {
	etcd.Watcher
	afterWatch func()
}

func (w watcher) Watch(ctx context.Context, key string, options ...etcd.OpOption) etcd.WatchChan {
	defer w.afterWatch()
	return w.Watcher.Watch(ctx, key, options...)
}

// retry repeats a call until it succeeds or returns one of the final errors.
func retry(call func(context.Context) error, final ...error) error {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		err := call(ctx)
		cancel()
		if err == nil {
			return nil
		}
		for _, target := range final {
			if errors.Is(err, target) {
				return err
			}
		}
		log.Print("retrying: ", err)
		time.Sleep(50 * time.Millisecond)
	}
}

func put(key, value string) {
	retry(func(ctx context.Context) error {
		_, err := client.Put(ctx, key, value)
		return err
	})
}

func get(prefix string) (reply *etcd.GetResponse) {
	retry(func(ctx context.Context) (err error) {
		reply, err = client.Get(ctx, prefix, etcd.WithPrefix())
		return err
	})
	return reply
}

func values(prefix string) (joined string) {
	for _, pair := range get(prefix).Kvs {
		joined += string(pair.Value)
	}
	return joined
}

func require(holds bool, violation string) {
	if !holds {
		log.Fatal("violation: ", violation)
	}
}
