import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.producer.ProducerRecord;

/**
 * A producer writes orders, a group reads each once, and the admin client checks the offsets.
 *
 * <p>Usage: Orders wait|resend
 */
final class Orders {
  public static void main(String[] args) throws Exception {
    try (var clients = new Clients("read_uncommitted")) {
      clients.create("orders");
      clients.consumer.subscribe(List.of("orders"));
      long rounds = Rounds.repeat(round -> order(clients, round, args[0]));
      clients.consumer.commitSync();
      audit(clients.admin, rounds * Clients.KEYS.size());
    }
  }

  private static void order(Clients clients, long round, String mode) throws Exception {
    for (var key : Clients.KEYS) {
      var record = new ProducerRecord<>("orders", key, round);
      var sent = clients.producer.send(record);
      try {
        sent.get(5, TimeUnit.SECONDS);
      } catch (TimeoutException slow) {
        // Resending is wrong, because the producer still retries the first copy.
        (mode.equals("resend") ? clients.producer.send(record) : sent).get();
      }
    }
    clients.expect(round);
  }

  private static void audit(Admin admin, long sent) throws Exception {
    var group = admin.describeConsumerGroups(List.of("billing")).all().get().get("billing");
    Rounds.check(group.members().size() == 1, "the group is " + group);
    var topic = admin.describeTopics(List.of("orders")).allTopicNames().get().get("orders");
    Rounds.check(topic.partitions().size() == Clients.PARTITIONS, "the topic is " + topic);
    var commits = admin.listConsumerGroupOffsets("billing").partitionsToOffsetAndMetadata().get();
    long stored = 0;
    for (var partition : commits.keySet()) {
      var ends = admin.listOffsets(Map.of(partition, OffsetSpec.latest())).all().get();
      long end = ends.get(partition).offset();
      Rounds.check(end > 0 && commits.get(partition).offset() == end, commits + " but " + ends);
      stored += end;
    }
    Rounds.check(stored == sent, stored + " of " + sent + " orders are stored");
  }
}
