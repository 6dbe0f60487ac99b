# Usage: signals.rb request | listen. Children end while it uses sockets. It sets no handler, but Ruby has its own.
require "net/http"

20.times do
  Process.detach(spawn("true"))
  ARGV[0] == "listen" ? TCPServer.new("0.0.0.0", 0).close : Net::HTTP.get("web", "/")
end
puts "complete"
