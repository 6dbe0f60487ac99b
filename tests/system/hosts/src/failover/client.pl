# `client.pl HOST WAY:PORT...` is a client that the switch does not know, and that gives up at POLLERR and POLLHUP.
# It `asks` for the result of a connect, does so `late`, `repeats` the connect instead, or only `polls`.
use IO::Poll;
use Socket;
use Time::HiRes qw(time);

my $host = shift;
for (@ARGV) {
    my ($way, $port) = split /:/;
    socket(my $socket, AF_INET, SOCK_STREAM, 0);
    $socket->blocking(0);
    my $start = time;
    connect($socket, sockaddr_in($port, inet_aton($host))) and die "connect has succeeded at once";
    $!{EINPROGRESS} or die "connect: $!";
    print "connect took ", time - $start, "\n";
    my $poll = IO::Poll->new;
    $poll->mask($socket => POLLOUT);
    $poll->poll(60);
    die "poll reports an error" if $poll->events($socket) & (POLLERR | POLLHUP);
    sleep 3 if $way eq "late";
    connect($socket, sockaddr_in($port, inet_aton($host))) if $way eq "repeats";
    getsockopt($socket, SOL_SOCKET, SO_ERROR) if $way =~ /asks|late/;
    $socket->blocking(1);
    syswrite($socket, "GET / HTTP/1.0\r\n\r\n");
    print <$socket>;
    getsockopt($socket, SOL_SOCKET, SO_ERROR);  # this comes too late to count
}
