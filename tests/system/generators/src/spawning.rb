# Starts a child before each of COUNT requests to URL, and prints how many failed. Ruby itself handles SIGCHLD.
require "net/http"

url, count = ARGV
failures = 0
count.to_i.times do
  child = spawn("true")
  begin
    Net::HTTP.start(URI(url).host, URI(url).port, max_retries: 0) { |http| http.get("/") }
  rescue SystemCallError, IOError, SocketError => error
    warn error.message
    failures += 1
  end
  Process.wait(child)
end
puts failures
