// Makes connections to itself while its threads get signals, prints the number of failures, and waits for its input to end.
package main

import (
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"syscall"
	"time"
)

func main() {
	runtime.LockOSThread()
	thread := syscall.Gettid()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	ticker := time.NewTicker(time.Millisecond)
	go func() {
		for range ticker.C {
			syscall.Tgkill(os.Getpid(), thread, syscall.SIGURG)
		}
	}()
	failures := 0
	for count := 0; count < 500; count++ {
		client, err := net.Dial("tcp", listener.Addr().String())
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			failures++
			continue
		}
		client.Close()
	}
	ticker.Stop()
	fmt.Println(failures, "failed")
	io.ReadAll(os.Stdin)
}
