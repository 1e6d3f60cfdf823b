"""Prints the values of a topic as JSON lines, as Confluent's deserializers give them.

    registry.py BROKERS REGISTRY TOPIC avro|json-schema|protobuf
"""

import json
import sys

from confluent_kafka import Consumer, KafkaError, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.serialization import MessageField, SerializationContext

from delta import text

brokers, url, topic, form = sys.argv[1:]
registry = SchemaRegistryClient({"url": url})


def protobuf(value, context):
    """With the class that a consumer would generate from the subject's newest schema."""
    import tempfile

    import grpc_tools.protoc
    from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer
    from google.protobuf.json_format import MessageToDict

    if "change_pb2" not in sys.modules:
        with tempfile.TemporaryDirectory() as folder:
            with open(f"{folder}/change.proto", "w") as file:
                file.write(registry.get_latest_version(f"{topic}-value").schema.schema_str)
            known = grpc_tools.__path__[0] + "/_proto"
            flags = [f"-I{folder}", f"-I{known}", f"--python_out={folder}", "change.proto"]
            assert grpc_tools.protoc.main(["protoc", *flags]) == 0
            sys.path.append(folder)
            __import__("change_pb2")
    message = ProtobufDeserializer(sys.modules["change_pb2"].Change)(value, context)
    return MessageToDict(message, preserving_proto_field_name=True)


def deserializer():
    if form == "avro":
        from confluent_kafka.schema_registry.avro import AvroDeserializer

        return AvroDeserializer(registry)
    if form == "json-schema":
        from confluent_kafka.schema_registry.json_schema import JSONDeserializer

        return JSONDeserializer(None, schema_registry_client=registry)
    return protobuf


read = deserializer()
consumer = Consumer({"bootstrap.servers": brokers, "group.id": "reader", "enable.partition.eof": True})
consumer.assign([TopicPartition(topic, 0, 0)])
while not (record := consumer.poll(60)).error():
    value = record.value() and read(record.value(), SerializationContext(topic, MessageField.VALUE))
    fields = value and {name: text(it) for name, it in value.items() if it is not None}
    print(json.dumps(fields))
assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
