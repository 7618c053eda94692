# A Sidekiq worker for `cargo xtask bench applications`; queues.rs describes the contract.
require "sidekiq"

# Sidekiq 6 would otherwise print a warning of redis-rb for every job.
Redis.silence_deprecations = true if defined?(Redis.silence_deprecations)

class Relay
  include Sidekiq::Worker

  CHAINS = 32
  DONE = File.open(ENV.fetch("BENCH_DONE"), "a")

  def perform(payload)
    self.class.perform_async(payload)
    DONE.syswrite(".")
  end
end

Sidekiq.configure_server do |config|
  config.redis = { url: "redis://127.0.0.1:#{ENV.fetch('BENCH_PORT')}" }
  config.logger.level = Logger::ERROR
  config.error_handlers << proc do |error|
    File.write(ENV.fetch("BENCH_ERRORS"), "#{error.message}\n", mode: "a")
  end
  config.on(:startup) { Relay::CHAINS.times { Relay.perform_async("x" * 64) } }
end
