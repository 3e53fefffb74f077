package raftlog_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/transport"
)

// dictionary is a state machine: "key=value" entries.
type dictionary struct {
	mu     sync.Mutex
	values map[string]string
}

func (d *dictionary) Apply(entries []raftlog.Entry, results []raftlog.Result) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for i, e := range entries {
		if e.Kind != storage.EntryNormal {
			continue // a change of members, whose Data is not a command
		}
		if key, value, ok := strings.Cut(string(e.Data), "="); ok { // leaders begin with empty entries
			d.values[key] = value
			results[i].Value = len(d.values) // for the proposer
		}
	}
	return nil
}

func (d *dictionary) Applied(raftlog.Index) {}

func (d *dictionary) get(key string) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.values[key]
}

// peer is a node with a store, a transport, and one replica.
type peer struct {
	id    raftlog.NodeID
	dict  dictionary
	net   transport.Transport
	store *storage.Store
	host  *raftlog.Host
	group *raftlog.Group
}

// Send implements raftlog.Sender.
func (p *peer) Send(to raftlog.NodeID, class uint8, frame []byte) {
	p.net.Send(to.String(), transport.Class(class), frame)
}

// HandleFrame, HandleCall and HandleStream implement transport.Handler.
func (p *peer) HandleFrame(from transport.Peer, _ transport.Class, frame []byte) {
	p.host.HandleFrame(raftlog.NodeID(from.Node), frame)
}

func (p *peer) HandleCall(context.Context, transport.Peer, string, []byte) ([]byte, error) {
	return nil, errors.New("nobody calls")
}

func (p *peer) HandleStream(context.Context, transport.Peer, string, transport.Stream) error {
	return errors.New("nobody streams")
}

// open starts a node.
func (p *peer) open(dir string) (err error) {
	p.dict.values = map[string]string{}
	if p.store, err = storage.Open(storage.Config{Dir: dir, Name: p.id.String(), Cluster: "hello"}); err != nil {
		return err
	}
	if p.host, err = raftlog.Open(raftlog.Config{Node: p.id, Store: p.store, Sender: p, Tick: 20 * time.Millisecond}); err != nil {
		return err
	}
	identity := transport.Identity{Cluster: "hello", Name: p.id.String(), Node: uint64(p.id), Process: rand.Uint64()}
	if err = p.net.Start(identity, p); err != nil {
		return err
	}
	p.group, err = p.host.OpenGroup(raftlog.GroupOptions{
		Group:   2, // group 1 is reserved for metadata
		Replica: raftlog.ReplicaID(p.id),
		Peers:   map[raftlog.ReplicaID]raftlog.NodeID{1: 1, 2: 2, 3: 3, 4: 4}, // every replica needs all of them
		// The initial state, which must be the same on all replicas.
		Create:  &raftlog.Begin{Dir: "dictionary", Index: 1, Term: 1, Conf: raftlog.ConfState{Voters: []raftlog.ReplicaID{1, 2, 3}}},
		Join:    true, // a replica that it does not list waits to be added, and then replays the log
		Machine: &p.dict,
		State:   &raftlog.AppliedState{}, // the dictionary is not persisted, so replay the whole log
	})
	return err
}

func (p *peer) close(ctx context.Context) {
	_ = p.host.Close(ctx) // transfers leadership
	_ = p.net.Close()
	_ = p.store.Close()
}

// catchUp waits until all acknowledged entries are applied on this node.
func (p *peer) catchUp(ctx context.Context) error {
	return retry(func() error {
		_, err := p.group.ReadIndex(ctx)
		return err
	})
}

// put returns once an entry is durable on a majority and applied on the leader.
func put(leader *raftlog.Group, entry string) error {
	done := make(chan raftlog.Proposal, 1)
	leader.Propose([]byte(entry), func(p raftlog.Proposal) { done <- p })

	p := <-done
	if p.Err == nil {
		fmt.Println("put", entry, "size", p.Result.Value)
	}
	return p.Err
}

// onLeader retries f on the replica that leads.
func onLeader(peers []*peer, f func(*raftlog.Group) error) error {
	return retry(func() error {
		for _, p := range peers {
			if p.group.Status().Role.IsLeader() {
				return f(p.group)
			}
		}
		return raftlog.ErrRetry
	})
}

// retry calls f until it succeeds or is refused.
func retry(f func() error) error {
	for {
		if err := f(); err == nil || errors.Is(err, raftlog.ErrRefused) {
			return err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// This example replicates a state machine on three nodes over an in-memory network, and adds a
// fourth. Use transport.NewTCP for a real one.
func Example() {
	check := func(err error) {
		if err != nil {
			log.Panic(err)
		}
	}
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele-raftlog-")
	check(err)
	defer os.RemoveAll(dir)

	network := transport.NewNetwork(1, nil)
	var peers []*peer
	for id := raftlog.NodeID(1); id <= 4; id++ {
		p := &peer{id: id, net: network.Transport(id.String())}
		check(p.open(filepath.Join(dir, id.String())))
		defer p.close(ctx)
		peers = append(peers, p)
	}

	// Putting twice is harmless here; otherwise, do not retry after ErrOutcomeUnknown.
	for _, entry := range []string{"colour=red", "colour=blue"} {
		check(onLeader(peers, func(g *raftlog.Group) error { return put(g, entry) }))
	}

	// A change that is retried with the same ID takes effect once.
	change := func(ch raftlog.Change) {
		check(onLeader(peers, func(g *raftlog.Group) error { return g.ChangeMembers(ctx, ch) }))
	}
	change(raftlog.Change{ID: raftlog.ChangeID{1}, Learners: []raftlog.ReplicaID{4}})
	check(peers[3].catchUp(ctx))
	change(raftlog.Change{ID: raftlog.ChangeID{2}, Voters: []raftlog.ReplicaID{4}})

	for _, p := range peers {
		check(p.catchUp(ctx))
		fmt.Println(p.id, "says", p.dict.get("colour"))
	}
	// Output:
	// put colour=red size 1
	// put colour=blue size 1
	// n1 says blue
	// n2 says blue
	// n3 says blue
	// n4 says blue
}
