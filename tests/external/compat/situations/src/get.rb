# Usage: get.rb [FILE]. Prints the status and the body of the reply to a GET, or to a POST of the file.
require "net/http"

Net::HTTP.start("web", 80, max_retries: 0) do |http|
  reply = ARGV.empty? ? http.get("/") : http.post("/", File.binread(ARGV[0]), "Content-Type" => "text/plain")
  puts reply.code, reply.body
end
