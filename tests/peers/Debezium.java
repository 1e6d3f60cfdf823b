import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.io.ByteArrayOutputStream;
import java.nio.charset.StandardCharsets;
import java.util.Properties;

/** Prints the records that Debezium would send to Kafka, one per line. Arguments: KEY=VALUE ... */
public class Debezium {
    public static void main(String[] arguments) {
        var properties = new Properties();
        properties.put("name", "peer");
        properties.put("connector.class", "io.debezium.connector.mongodb.MongoDbConnector");
        properties.put("offset.storage", "org.apache.kafka.connect.storage.MemoryOffsetBackingStore");
        for (var argument : arguments) {
            var pair = argument.split("=", 2);
            properties.put(pair[0], pair[1]);
        }
        var out = new ByteArrayOutputStream();
        DebeziumEngine.create(Json.class)
            .using(properties)
            .notifying((records, committer) -> {
                for (var record : records) {
                    out.writeBytes((record.destination() + "\t" + record.key() + "\t" + record.value() + "\n")
                        .getBytes(StandardCharsets.UTF_8));
                    committer.markProcessed(record);
                }
                System.out.writeBytes(out.toByteArray());
                out.reset();
                committer.markBatchFinished();
            })
            .build()
            .run();
    }
}
