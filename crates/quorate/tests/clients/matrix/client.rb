# frozen_string_literal: true

# redis-rb, with the arguments and output that e2e/client_matrix.rs describes.
require 'redis'

TIMEOUT_S = 2
INTERVAL_S = 0.05

def connect(name, nodes)
  return Redis.new(cluster: nodes, timeout: TIMEOUT_S) if name == 'redis-rb/cluster'

  Redis.new(url: 'redis://mymaster', sentinels: nodes, timeout: TIMEOUT_S)
end

def subscribe(client)
  client.subscribe('numbers') do |on|
    on.subscribe { puts 'connected' }
    on.message { |_channel, number| puts "ok #{number}" }
  end
end

$stdout.sync = true
name, *addresses = ARGV
nodes = addresses.map { |address| address.split(':') }.map { |host, port| { host: host, port: port.to_i } }
client = connect(name, nodes)
(0..).each do |number|
  sleep INTERVAL_S
  next subscribe(client) if name == 'redis-rb/subscriber'

  client.set("#{name}:#{number}", number)
  puts "ok #{number}"
rescue Redis::BaseError, SystemCallError => e
  puts "error #{e.inspect}"
end
