// Prints a line for each name: its addresses, or "none".
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.util.Arrays;

public class LookUp {
    public static void main(String[] names) {
        for (String name : names) {
            try {
                InetAddress[] found = InetAddress.getAllByName(name);
                System.out.println(String.join(" ", Arrays.stream(found).map(InetAddress::getHostAddress).toList()));
            } catch (UnknownHostException error) {
                System.out.println("none");
            }
        }
    }
}
