# Perl's Redis: increments a counter, and five more times after the input ends.

use strict;
use warnings;
use IO::Select;
use Redis;
use Time::HiRes qw(sleep time);

$| = 1;
my $store = Redis->new(sentinels => [@ARGV], service => 'mymaster', reconnect => 60, every => 50_000);
my $remaining = 5;
while ($remaining) {
    if (eval { $store->incr('perl') }) {
        print int(time * 1000), "\n";
        $remaining-- if IO::Select->new(\*STDIN)->can_read(0);
    } else {
        warn $@;
    }
    sleep 0.02;
}
