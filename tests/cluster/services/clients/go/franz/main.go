// A group copies orders to invoices in transactions, with franz-go. Each order needs one invoice.
//
// Usage: franz committed|uncommitted
//
// The second form is wrong: it also reads the invoices of aborted transactions.
package main

import (
	"context"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"clients/rounds"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const partitions = 3

var isolation = map[string]kgo.IsolationLevel{
	"committed":   kgo.ReadCommitted(),
	"uncommitted": kgo.ReadUncommitted(),
}

func options(more ...kgo.Opt) []kgo.Opt {
	return append(more,
		kgo.SeedBrokers(strings.Split(os.Getenv("KAFKA_BOOTSTRAP_SERVERS"), ",")...),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)),
	)
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func records(fetches kgo.Fetches) []*kgo.Record {
	fetches.EachError(func(topic string, partition int32, err error) {
		log.Printf("fetching %s/%d: %v", topic, partition, err)
	})
	return fetches.Records()
}

// bill copies orders until an error occurs. It aborts every fifth transaction.
func bill(ctx context.Context) error {
	session, err := kgo.NewGroupTransactSession(options(
		kgo.ConsumeTopics("orders"), kgo.ConsumerGroup("billing"), kgo.TransactionalID("copier"),
	)...)
	must(err)
	defer session.Close()
	for number := 1; ; number++ {
		var invoices []*kgo.Record
		for _, order := range records(session.PollFetches(ctx)) {
			invoice := kgo.Record{Topic: "invoices", Partition: order.Partition, Value: order.Value}
			invoices = append(invoices, &invoice)
		}
		if err := session.Begin(); err != nil {
			return err
		}
		commit := session.ProduceSync(ctx, invoices...).FirstErr() == nil && number%5 != 0
		if _, err := session.End(ctx, kgo.TransactionEndTry(commit)); err != nil {
			return err
		}
	}
}

// order writes a number to each partition, and waits for its invoices.
func order(ctx context.Context, client *kgo.Client, number string) {
	missing := map[int32]bool{}
	for partition := range int32(partitions) {
		missing[partition] = true
		record := kgo.Record{Topic: "orders", Partition: partition, Value: []byte(number)}
		client.Produce(ctx, &record, func(_ *kgo.Record, err error) { must(err) })
	}
	for len(missing) > 0 {
		for _, invoice := range records(client.PollFetches(ctx)) {
			if string(invoice.Value) != number || !missing[invoice.Partition] {
				log.Fatalf("violation: a second invoice for order %s", invoice.Value)
			}
			delete(missing, invoice.Partition)
		}
	}
}

// create also waits for the leaders. Kafka's brokers learn of a new topic late, and a producer
// gives up after a few answers that the topic is unknown.
func create(ctx context.Context, admin *kadm.Client, topics ...string) {
	created, err := admin.CreateTopics(ctx, partitions, 3, nil, topics...)
	must(err)
	must(created.Error())
	for {
		ends, err := admin.ListEndOffsets(ctx, topics...)
		if err == nil && ends.Error() == nil && len(ends) == len(topics) {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func main() {
	ctx := context.Background()
	client, err := kgo.NewClient(options(kgo.FetchIsolationLevel(isolation[os.Args[1]]))...)
	must(err)
	defer client.Close()
	create(ctx, kadm.NewClient(client), "orders", "invoices")
	client.AddConsumeTopics("invoices")
	go func() {
		for {
			log.Print("restarting the session: ", bill(ctx))
			time.Sleep(time.Second)
		}
	}()
	rounds.Repeat(func(round int) { order(ctx, client, strconv.Itoa(round)) })
}
