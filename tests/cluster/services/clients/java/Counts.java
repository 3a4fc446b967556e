import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.CloseOptions.GroupMembershipOperation;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;

/**
 * Kafka Streams repartitions and counts words, exactly once. At the end, a second instance restores
 * the counts from the changelog.
 */
final class Counts {
  public static void main(String[] args) throws Exception {
    try (var clients = new Clients("read_committed")) {
      clients.create("words", "counts");
      clients.consumer.subscribe(List.of("counts"));
      long rounds;
      try (var first = instance()) {
        first.start();
        rounds = Rounds.repeat(round -> count(clients, round));
        first.close(CloseOptions.groupMembershipOperation(GroupMembershipOperation.LEAVE_GROUP));
      }
      try (var second = instance()) {
        second.start();
        count(clients, rounds);
      }
    }
  }

  private static void count(Clients clients, long round) throws Exception {
    for (var key : Clients.KEYS) {
      clients.producer.send(new ProducerRecord<>("words", key.toUpperCase(), round)).get();
    }
    clients.expect(round + 1);
  }

  private static KafkaStreams instance() throws Exception {
    var builder = new StreamsBuilder();
    builder
        .<String, Long>stream("words")
        .groupBy((word, round) -> word.toLowerCase(), Grouped.as("words"))
        .count(Materialized.as("counts"))
        .toStream()
        .to("counts");
    var config = Clients.config();
    config.put("application.id", "counter");
    config.put("processing.guarantee", "exactly_once_v2");
    config.put("default.key.serde", Serdes.StringSerde.class);
    config.put("default.value.serde", Serdes.LongSerde.class);
    config.put("state.dir", Files.createTempDirectory(Path.of("."), "state").toString());
    var streams = new KafkaStreams(builder.build(), new StreamsConfig(config));
    streams.setStateListener(
        (state, before) -> {
          System.err.println("Streams is " + state);
          if (state == KafkaStreams.State.ERROR) {
            System.exit(1);
          }
        });
    return streams;
  }
}
