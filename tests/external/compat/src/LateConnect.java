// Usage: LateConnect HOST PORT TIMES. Prints the replies of a server that writes a line, closes, and creates a file.
// Like a busy event loop, it finishes each connect only after the server has closed.

import java.net.InetSocketAddress;
import java.nio.channels.SocketChannel;
import java.nio.file.Files;
import java.nio.file.Path;

public class LateConnect {
    public static void main(String[] args) throws Exception {
        var server = new InetSocketAddress(args[0], Integer.parseInt(args[1]));
        for (int turn = 0; turn < Integer.parseInt(args[2]); turn++) {
            try (var channel = SocketChannel.open()) {
                channel.configureBlocking(false);
                channel.connect(server);
                while (!Files.deleteIfExists(Path.of("closed"))) {
                    Thread.sleep(5);
                }
                channel.finishConnect();
                channel.configureBlocking(true);
                System.out.print(new String(channel.socket().getInputStream().readAllBytes()));
            }
        }
    }
}
