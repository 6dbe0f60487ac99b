import java.net.InetSocketAddress;
import java.nio.channels.SocketChannel;

/** Finishes its connect only at the end of its input, as a busy event loop would, and prints the server's reply. */
public class LateReader {
    public static void main(String[] arguments) throws Exception {
        SocketChannel channel = SocketChannel.open();
        channel.configureBlocking(false);
        channel.connect(new InetSocketAddress(arguments[0], 80));
        System.in.read();
        channel.finishConnect();
        channel.configureBlocking(true);
        System.out.println(new String(channel.socket().getInputStream().readAllBytes()));
    }
}
