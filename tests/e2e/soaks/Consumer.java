import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.io.FileReader;
import java.util.Properties;

/** Runs Debezium with the settings in a file. Each event is printed before it counts as processed. */
public class Consumer {
    public static void main(String[] arguments) throws Exception {
        Properties settings = new Properties();
        try (FileReader file = new FileReader(arguments[0])) {
            settings.load(file);
        }
        DebeziumEngine.create(Json.class)
            .using(settings)
            .using((success, message, error) -> Runtime.getRuntime().halt(success ? 0 : 1))
            .notifying(event -> System.out.println("EVENT " + event.value()))
            .build()
            .run();
    }
}
