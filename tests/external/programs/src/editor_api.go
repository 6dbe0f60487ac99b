// A web server to debug.
package main

import "net/http"

func main() {
	panic(http.ListenAndServe("127.0.0.1:8000", http.NotFoundHandler()))
}
