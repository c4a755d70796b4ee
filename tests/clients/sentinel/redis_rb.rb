# redis-rb: increments a counter, and five more times after the input ends.

require "redis"

$stdout.sync = true
sentinels = ARGV.map { |address| address.split(":") }.map { |host, port| { host: host, port: port.to_i } }
store = Redis.new(url: "redis://mymaster", sentinels: sentinels, role: :master, timeout: 3)
remaining = 5
while remaining.positive?
  begin
    store.incr("redis-rb")
    puts((Time.now.to_f * 1000).to_i)
    remaining -= 1 if IO.select([$stdin], nil, nil, 0)
  rescue Redis::BaseConnectionError => e
    warn e.message
  end
  sleep 0.02
end
