import com.sun.management.OperatingSystemMXBean;
import com.sun.net.httpserver.HttpServer;
import java.lang.management.ManagementFactory;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;

/** Serves the memory and the processors that the JVM detects. It sizes its heap and thread pools by them. */
public class Server {
    public static void main(String[] args) throws Exception {
        Files.writeString(Path.of("host"), InetAddress.getLocalHost().toString()); // the host name must resolve
        var system = ManagementFactory.getPlatformMXBean(OperatingSystemMXBean.class);
        var body = "memory=%dMi cpus=%d\n".formatted(system.getTotalMemorySize() >> 20, system.getAvailableProcessors()).getBytes();
        var server = HttpServer.create(new InetSocketAddress(8080), 0);
        server.createContext("/", exchange -> {
            System.out.println("GET " + exchange.getRequestURI());
            exchange.sendResponseHeaders(200, body.length);
            exchange.getResponseBody().write(body);
            exchange.close();
        });
        server.start();
    }
}
