# Usage: get_tiny.pl [FILE]. Prints the status and the body of the reply to a GET, or to a POST of the file.
use strict;
use warnings;
use HTTP::Tiny;

my $body = @ARGV ? do { local $/; <> } : undef;
my $client = HTTP::Tiny->new;
my $reply = defined $body ? $client->post("http://web/", { content => $body }) : $client->get("http://web/");
print "$reply->{status} $reply->{content}";
