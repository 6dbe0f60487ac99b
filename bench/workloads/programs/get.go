// get [-idle N] [-close] URL CONCURRENCY SECONDS: makes requests with Go's default client, and prints "requests seconds".
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"runtime"
	"strconv"
	"time"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// repeat makes one request after the other until the deadline, and returns their number.
func repeat(url string, deadline time.Time) (count int) {
	for ; time.Now().Before(deadline); count++ {
		response, err := http.Get(url)
		check(err)
		if response.StatusCode != http.StatusOK {
			log.Fatal("status ", response.Status)
		}
		_, err = io.Copy(io.Discard, response.Body)
		check(err)
		check(response.Body.Close())
	}
	return count
}

// openIdle returns descriptors that the runtime adds to its epoll, as it does with a server's connections.
func openIdle(count int) (files []*os.File) {
	for len(files) < count {
		reader, writer, err := os.Pipe()
		check(err)
		files = append(files, reader, writer)
	}
	return files
}

func main() {
	log.SetFlags(0)
	idle := flag.Int("idle", 0, "the number of idle descriptors")
	closes := flag.Bool("close", false, "make a new connection for each request")
	flag.Parse()
	http.DefaultTransport.(*http.Transport).DisableKeepAlives = *closes
	defer runtime.KeepAlive(openIdle(*idle))
	concurrency, err := strconv.Atoi(flag.Arg(1))
	check(err)
	duration, err := time.ParseDuration(flag.Arg(2) + "s")
	check(err)

	startedAt, counts, total := time.Now(), make(chan int), 0
	for i := 0; i < concurrency; i++ {
		go func() { counts <- repeat(flag.Arg(0), startedAt.Add(duration)) }()
	}
	for i := 0; i < concurrency; i++ {
		total += <-counts
	}
	fmt.Printf("%d %f\n", total, time.Since(startedAt).Seconds())
}
