// Does what look_up.c does, with Go's own resolver.
package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
)

func main() {
	resolver := &net.Resolver{PreferGo: true}
	for _, argument := range os.Args[1:] {
		family, name, _ := strings.Cut(argument, ":")
		found, err := resolver.LookupIP(context.Background(), "ip"+strings.Trim(family, "0"), name)
		if failure, ok := err.(*net.DNSError); ok && failure.IsNotFound {
			fmt.Println("none")
			continue
		}
		if err != nil {
			fmt.Println(err)
			continue
		}
		canonical, _ := resolver.LookupCNAME(context.Background(), name)
		fmt.Print(strings.TrimSuffix(canonical, "."))
		for _, address := range found {
			fmt.Print(" ", address)
		}
		fmt.Println()
	}
}
