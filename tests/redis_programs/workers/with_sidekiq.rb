# `sidekiq -r` this file is a worker, and `ruby` is the producer. queue_load.py describes their protocol.
require "sidekiq"

JOBS = ENV.fetch("JOBS_DIRECTORY")
$stdout.sync = true
Redis.silence_deprecations = true
# Workers otherwise look for scheduled jobs only after ten seconds.
Sidekiq.options[:poll_interval_average] = 1

if (ports = ENV["SENTINEL_PORTS"])
  sentinels = ports.split.map { |port| { host: "127.0.0.1", port: port.to_i } }
  Sidekiq.redis = { url: "redis://mymaster", sentinels: sentinels }
end

class Square
  include Sidekiq::Job
  sidekiq_retry_in { 1 }

  def perform(number)
    sleep 0.01
    File.delete("#{JOBS}/fail-#{number}")
    raise "planned failure"
  rescue Errno::ENOENT
    File.write("#{JOBS}/runs", "#{number}\n", mode: "a")
  end
end

unless Sidekiq.server?
  $stdin.each_line do |line|
    number, delay = line.split.drop(1).map(&:to_i)
    puts Square.perform_in(delay, number)
  end
end
