// Replicatedmap is one node of a replicated map. Type KEY=VALUE to write, or KEY to read.
//
//	STELE_SECRET=... replicatedmap -name a -dir data/a a=127.0.0.1:7001 b=127.0.0.1:7002 c=127.0.0.1:7003
package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/gob"
	"flag"
	"fmt"
	"io"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/state"
)

// A Map is a state.Machine whose commands are KEY=VALUE.
type Map map[string]string

func (m Map) Apply(e state.Entry) (struct{}, error) {
	key, value, _ := strings.Cut(string(e.Command), "=")
	m[key] = value
	return struct{}{}, nil
}

func (m Map) Snapshot() (io.WriterTo, error) {
	data := new(bytes.Buffer)
	return data, gob.NewEncoder(data).Encode(m)
}

func (m Map) Restore(r io.Reader) error {
	clear(m)
	return gob.NewDecoder(r).Decode(&m)
}

func main() {
	var cfg stele.Config
	flag.StringVar(&cfg.Name, "name", "a", "this node's name")
	flag.StringVar(&cfg.Dir, "dir", "data", "its data directory")
	flag.Parse()
	for _, member := range flag.Args() {
		name, addr, _ := strings.Cut(member, "=")
		cfg.InitialMembers = append(cfg.InitialMembers, stele.Peer{Name: name, Addr: addr})
	}
	if secret := os.Getenv("STELE_SECRET"); secret != "" && flag.NArg() > 0 {
		cfg.Secret = []byte(secret)
	}

	ctx := context.Background()
	node, err := stele.Open(ctx, cfg)
	check(err)
	defer func() {
		grace, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		slog.Info("stopped", "error", node.Shutdown(grace))
	}()
	check(node.WaitReady(ctx))

	m := Map{}
	replica, err := state.Open(ctx, node, "map", m, state.Config{})
	check(err)

	running, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop() // during Shutdown, a second signal kills
	go func() {
		defer stop()
		input := bufio.NewScanner(os.Stdin)
		for input.Scan() && running.Err() == nil {
			if strings.Contains(input.Text(), "=") {
				_, err = replica.Propose(ctx, input.Bytes())
			} else {
				err = replica.Read(ctx, func() { fmt.Println(m[input.Text()]) })
			}
			if err != nil {
				log.Print(err) // exiting would cost the cluster a voter
			}
		}
		check(input.Err())
	}()
	<-running.Done()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
