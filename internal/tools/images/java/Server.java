import com.sun.management.HotSpotDiagnosticMXBean;
import com.sun.net.httpserver.HttpServer;
import java.lang.management.ManagementFactory;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;

/** Serves the heap size and the processor count that the JVM derives from the container's limits. */
public class Server {
    public static void main(String[] args) throws Exception {
        Files.writeString(Path.of("host"), InetAddress.getLocalHost().toString()); // the host name must resolve
        var heap = ManagementFactory.getPlatformMXBean(HotSpotDiagnosticMXBean.class).getVMOption("MaxHeapSize").getValue();
        var body = "heap=%dMi cpus=%d\n".formatted(Long.parseLong(heap) >> 20, Runtime.getRuntime().availableProcessors()).getBytes();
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
