package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
)

// Ports are taken from below the ephemeral range, so that the kernel does not hand
// one out between its selection and its use.
const firstPort, portCount = 10000, 20000

var (
	portOffset = os.Getpid() % portCount * 67 // keeps concurrent processes apart
	portsTried atomic.Int64
)

// addresses returns n free loopback addresses. It stores them in dir and returns
// the same ones when a cluster is reopened.
func addresses(dir string, n int) ([]string, error) {
	file := filepath.Join(dir, "addresses.json")
	var addrs []string
	if data, err := os.ReadFile(file); err == nil {
		err = json.Unmarshal(data, &addrs)
		return addrs, err
	}
	for len(addrs) < n {
		tried := int(portsTried.Add(1))
		if tried > portCount {
			return nil, errors.New("no free loopback port")
		}
		addr := fmt.Sprintf("127.0.0.1:%d", firstPort+(portOffset+tried)%portCount)
		if l, err := net.Listen("tcp", addr); err == nil {
			l.Close()
			addrs = append(addrs, addr)
		}
	}
	data, err := json.Marshal(addrs)
	if err != nil {
		return nil, err
	}
	return addrs, os.WriteFile(file, data, 0o644)
}

func nodeName(i int) string { return fmt.Sprint("n", i) }
