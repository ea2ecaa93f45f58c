# A job of Sidekiq, for the server in REDIS_URL. `sidekiq -r ./jobs.rb` is its worker, and
# `ruby jobs.rb now` or `ruby jobs.rb later` enqueues it.
require "sidekiq"

$stdout.sync = true
Sidekiq.redis = { url: ENV.fetch("REDIS_URL") }
# Workers otherwise look for scheduled jobs only after ten seconds.
Sidekiq.options[:poll_interval_average] = 0.1

class Welcome
  include Sidekiq::Job

  def perform(time)
    logger.info "welcome #{time}"
  end
end

Welcome.perform_async("now") if ARGV == ["now"]
Welcome.perform_in(1, "later") if ARGV == ["later"]
