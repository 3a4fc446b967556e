"""A set in one partition of Kafka, for the workload g-set. The option acks is the producer's."""

from kafka import KafkaConsumer, KafkaProducer, TopicPartition

ITEMS = TopicPartition("items", 0)


class Client:
    def __init__(self, addresses, acks="all"):
        self.producer = KafkaProducer(bootstrap_servers=addresses, acks=acks)
        self.consumer = KafkaConsumer(bootstrap_servers=addresses, metadata_max_age_ms=2000)
        self.consumer.assign([ITEMS])

    def setup(self):
        self.producer.partitions_for(ITEMS.topic)  # this creates the topic

    def add(self, element):
        self.producer.send(ITEMS.topic, b"%d" % element, partition=0).get()

    def read(self):
        end, records = self.consumer.end_offsets([ITEMS])[ITEMS], []
        self.consumer.seek(ITEMS, 0)
        while self.consumer.position(ITEMS) < end:
            records += self.consumer.poll(100).get(ITEMS, [])
        return [int(record.value) for record in records]

    def close(self):
        self.producer.close(0)
        self.consumer.close()
