import java.net.InetSocketAddress;
import java.net.Socket;

/** Fetches a page from HOST and PORT. The timeout makes the connect non-blocking. */
public class Client {
    public static void main(String[] args) throws Exception {
        try (Socket socket = new Socket()) {
            socket.connect(new InetSocketAddress(args[0], Integer.parseInt(args[1])), 60000);
            socket.getOutputStream().write("GET / HTTP/1.0\r\n\r\n".getBytes());
            System.out.println(new String(socket.getInputStream().readAllBytes()));
        }
    }
}
