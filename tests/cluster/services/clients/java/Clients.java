import java.time.Duration;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.serialization.LongDeserializer;
import org.apache.kafka.common.serialization.LongSerializer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Kafka's clients with their default timeouts, retries and acknowledgements. */
final class Clients implements AutoCloseable {
  static final int PARTITIONS = 3;
  static final List<String> KEYS = List.of("a", "b", "c", "d", "e", "f", "g", "h", "i", "j");

  final Admin admin = Admin.create(config());
  final KafkaProducer<String, Long> producer =
      new KafkaProducer<>(config(), new StringSerializer(), new LongSerializer());
  final KafkaConsumer<String, Long> consumer;
  private final Map<Integer, Long> lastOffsets = new HashMap<>();

  Clients(String isolation) {
    var config = config();
    config.put("group.id", "billing");
    config.put("auto.offset.reset", "earliest");
    config.put("isolation.level", isolation);
    consumer = new KafkaConsumer<>(config, new StringDeserializer(), new LongDeserializer());
  }

  static Map<String, Object> config() {
    return new HashMap<>(Map.of("bootstrap.servers", System.getenv("KAFKA_BOOTSTRAP_SERVERS")));
  }

  void create(String... names) throws Exception {
    var topics = Stream.of(names).map(name -> new NewTopic(name, PARTITIONS, (short) 3));
    admin.createTopics(topics.toList()).all().get();
  }

  /** Reads exactly one new record for each key, which must have this value. */
  void expect(long value) {
    var missing = new HashSet<>(KEYS);
    while (!missing.isEmpty()) {
      for (var record : consumer.poll(Duration.ofSeconds(1))) {
        if (record.offset() <= lastOffsets.getOrDefault(record.partition(), -1L)) {
          continue; // After a rebalance, a group may read an offset again.
        }
        lastOffsets.put(record.partition(), record.offset());
        var isNext = record.value() == value && missing.remove(record.key());
        Rounds.check(isNext, "expected one " + value + " for each key, but read " + record);
      }
    }
  }

  @Override
  public void close() {
    consumer.close();
    producer.close();
    admin.close();
  }
}
