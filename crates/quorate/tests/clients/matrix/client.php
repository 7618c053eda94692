<?php

// Predis and phpredis, with the arguments and output that e2e/client_matrix.rs describes.

declare(strict_types=1);

require 'Predis/Autoloader.php';

const TIMEOUT_S = 2;
const INTERVAL_US = 50_000;

function predis(array $addresses, array $options): Predis\Client
{
    $timeouts = ['timeout' => TIMEOUT_S, 'read_write_timeout' => TIMEOUT_S];
    $urls = array_map(fn ($address) => "tcp://$address?" . http_build_query($timeouts), $addresses);
    return new Predis\Client($urls, $options + ['parameters' => $timeouts]);
}

// phpredis leaves it to the application to try each sentinel.
function phpredisMaster(array $addresses): Redis
{
    foreach ($addresses as $address) {
        [$host, $port] = explode(':', $address);
        try {
            $master = phpredis($host, $port)->rawCommand('SENTINEL', 'GET-MASTER-ADDR-BY-NAME', 'mymaster');
            if ($master) {
                return phpredis(...$master);
            }
        } catch (RedisException $error) {
            echo "error {$error->getMessage()}\n";
        }
    }
    throw new RedisException('no sentinel names a master');
}

function phpredis(string $host, string $port): Redis
{
    $client = new Redis();
    $client->connect($host, (int) $port, TIMEOUT_S, null, 0, TIMEOUT_S);
    return $client;
}

Predis\Autoloader::register();
[$name, $addresses] = [$argv[1], array_slice($argv, 2)];
for ($number = 0;; $number++) {
    try {
        $client ??= match ($name) {
            'predis/sentinel' => predis($addresses, ['replication' => 'sentinel', 'service' => 'mymaster']),
            'predis/cluster' => predis($addresses, ['cluster' => 'redis']),
            'phpredis/sentinel' => phpredisMaster($addresses),
            'phpredis/cluster' => new RedisCluster(null, $addresses, TIMEOUT_S, TIMEOUT_S),
        };
        if (!$client->set("$name:$number", "$number")) {
            throw new RedisException((string) $client->getLastError());
        }
        echo "ok $number\n";
    } catch (Exception $error) {
        echo "error {$error->getMessage()}\n";
        // An exception ends a PHP request, and the next request makes its own client.
        $client = null;
    }
    usleep(INTERVAL_US);
}
