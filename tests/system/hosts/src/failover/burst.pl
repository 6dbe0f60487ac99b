# `burst.pl HOST PORT COUNT` starts that many non-blocking connects, and prints the seconds that each call took.
use IO::Handle;
use Socket;
use Time::HiRes qw(time);

my ($host, $port, $count) = @ARGV;
my @sockets;
for (1 .. $count) {
    socket(my $socket, AF_INET, SOCK_STREAM, 0);
    $socket->blocking(0);
    my $start = time;
    connect($socket, sockaddr_in($port, inet_aton($host)));
    $!{EINPROGRESS} or die "connect: $!";
    print time - $start, "\n";
    push @sockets, $socket;
}
