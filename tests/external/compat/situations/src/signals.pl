# Usage: signals.pl child | timer | usr1, and request | listen. Signals arrive while it uses sockets.
use strict;
use warnings;
use HTTP::Tiny;
use IO::Socket::INET;
use POSIX qw(_exit);
use Time::HiRes qw(setitimer ITIMER_REAL usleep);

my ($source, $action) = @ARGV;
my %handled = (child => "CHLD", timer => "ALRM", usr1 => "USR1");
$SIG{ $handled{$source} } = sub { };

setitimer(ITIMER_REAL, 0.01, 0.01) if $source eq "timer";
my $parent = $$;
if ($source eq "usr1" && !fork) {
    usleep(1000) while kill "USR1", $parent;
    _exit(0);
}
for (1 .. 20) {
    _exit(0) if $source eq "child" && !fork;
    if ($action eq "listen") {
        IO::Socket::INET->new(Listen => 1) or die "listen: $!\n";
    } else {
        my $reply = HTTP::Tiny->new->get("http://web/");
        $reply->{success} or die $reply->{content};
    }
}
$SIG{ $handled{$source} } = "IGNORE";    # Perl removes its handlers before it exits
print "complete\n";
