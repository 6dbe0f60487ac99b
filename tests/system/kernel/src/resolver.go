// Does what resolver.c does, with Go's own resolver.
package main

import (
	"encoding/json"
	"net"
	"os"
	"strings"
)

func describe(name string) string {
	addresses, err := net.LookupHost(name)
	if err != nil {
		return "failed"
	}
	canonical, _ := net.LookupCNAME(name)
	reverse, _ := net.LookupAddr(addresses[0])
	words := append(append(addresses, canonical), reverse...)
	for i, word := range words {
		words[i] = strings.TrimSuffix(word, ".")
	}
	return strings.Join(words, " ")
}

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var name string
	for input.Decode(&name) == nil {
		output.Encode(map[string]string{"value": describe(name)})
	}
}
