# Perl's Redis: increments a counter, and five more times after the input ends.

use strict;
use warnings;
use IO::Select;
use Redis;
use Time::HiRes qw(sleep time);

$| = 1;
my @sentinels = @ARGV;
my $store;
my $remaining = 5;
while ($remaining) {
    my $count = eval {
        $store //= Redis->new(sentinels => [@sentinels], service => 'mymaster', read_timeout => 3);
        $store->incr('perl');
    };
    if ($count) {
        print int(time * 1000), "\n";
        $remaining-- if IO::Select->new(\*STDIN)->can_read(0);
    } else {
        warn $@;
        # The library never gets past a Sentinel that hangs.
        push @sentinels, shift @sentinels;
        undef $store;
    }
    sleep 0.02;
}
