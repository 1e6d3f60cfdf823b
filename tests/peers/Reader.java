import com.mongodb.client.MongoClients;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.stream.Stream;
import org.bson.RawBsonDocument;

/** Prints an empty line, then the change events of the database `shop` as JSON. Argument: URL. */
public class Reader {
    public static void main(String[] arguments) {
        var shop = MongoClients.create(arguments[0]).getDatabase("shop");
        var events = shop.watch().withDocumentClass(RawBsonDocument.class).cursor();
        System.out.println();
        // One reply is printed while the next is read.
        var printer = Executors.newSingleThreadExecutor();
        var printed = CompletableFuture.<Void>completedFuture(null);
        while (events.hasNext()) {
            var reply = Stream.generate(events::next).limit(events.available()).toList();
            printed.join();
            printed = CompletableFuture.runAsync(() -> {
                var lines = new StringBuilder();
                reply.forEach(event -> lines.append(event.toJson()).append('\n'));
                System.out.writeBytes(lines.toString().getBytes(StandardCharsets.UTF_8));
            }, printer);
        }
    }
}
