# Starts a child before each of COUNT requests to URL, and prints how many failed.
use strict;
use HTTP::Tiny;
use POSIX qw(WNOHANG _exit);

my ($url, $count) = @ARGV;
my $failures = 0;
$SIG{CHLD} = sub { local ($!, $?); 1 while waitpid(-1, WNOHANG) > 0 };
for (1 .. $count) {
    fork or _exit(0);
    my $response = HTTP::Tiny->new(keep_alive => 0)->get($url);
    next if $response->{success};
    warn $response->{content};
    $failures++;
}
print "$failures\n";
