# Prints the status and the body of the reply to a request. With a timeout, Tcl connects asynchronously.
package require http

set reply [http::geturl http://web/ -timeout 10000]
puts "[http::ncode $reply] [http::error $reply] [http::data $reply]"
