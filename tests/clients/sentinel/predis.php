<?php
// Predis: increments a counter, and five more times after the input ends.

// Debian's Predis predates PHP 8.
error_reporting(E_ALL & ~E_DEPRECATED);
require 'Predis/Autoloader.php';
Predis\Autoloader::register();

$sentinels = array_map(fn ($address) => "tcp://$address?read_write_timeout=1", array_slice($argv, 1));
$store = new Predis\Client($sentinels, [
    'replication' => 'sentinel',
    'service' => 'mymaster',
    'parameters' => ['read_write_timeout' => 3],
]);
// The client retries by itself, by default after a whole second.
for ($remaining = 5; $remaining > 0; usleep(20000)) {
    $store->incr('predis');
    echo (int) (microtime(true) * 1000), "\n";
    [$input, $none] = [[STDIN], null];
    $remaining -= stream_select($input, $none, $none, 0);
}
