//go:build integration

package killtest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log"
	"log/slog"
	"net"
	"net/rpc"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/state"
)

// specVariable holds a spec in the environment of a node.
const specVariable = "STELE_KILLTEST_NODE"

// snapshotBytes makes all logs take a snapshot every few commands.
const snapshotBytes = 4 << 10

type spec struct {
	Index int
	Dir   string // of the cluster
	Peers []stele.Peer
}

func TestMain(m *testing.M) {
	text, isNode := os.LookupEnv(specVariable)
	if !isNode {
		m.Run()
		return
	}
	n := &Node{}
	must(json.Unmarshal([]byte(text), &n.spec))
	must(rpc.Register(n))
	must(rpc.Register(&LargeNode{spec: n.spec}))
	must(rpc.Register(&BankNode{spec: n.spec}))
	must(rpc.Register(&MailerNode{spec: n.spec}))
	rpc.ServeConn(pipes{os.Stdin, os.Stdout})
}

// must ends a node after an error, which fails the test.
func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

type pipes struct {
	io.Reader
	io.WriteCloser
}

// A Node is what a child process serves to the test, over its standard input and output.
type Node struct {
	spec
	cut      atomic.Bool
	node     *stele.Node
	store    *kv.Store
	machines map[string]machine
}

type machine struct {
	*state.Replica[string]
	*swapper
}

// Open starts the node on the listener that it inherited, and returns once all of its state
// has caught up. It reports whether the durable machine found a position.
func (n *Node) Open(_ bool, resumed *bool) error {
	ctx, name := context.Background(), n.Peers[n.Index].Name
	listener, err := net.FileListener(os.NewFile(3, "listener"))
	must(err)
	n.node, err = stele.Open(ctx, stele.Config{
		Name: name, Dir: filepath.Join(n.Dir, name), InitialMembers: n.Peers,
		Listener: cutListener{listener, &n.cut}, Dialer: n.dial, LogHandler: slog.NewTextHandler(os.Stderr, nil),
		SegmentBytes: 8 * snapshotBytes, JournalBytes: 4 << 20, DiskReserve: 4 << 20,
	})
	must(err)
	n.store = persist(func() (*kv.Store, error) { return kv.Open(ctx, n.node, "app", kv.Config{HistoryBytes: 1 << 10}) })
	leases := persist(func() (*lease.Set, error) { return lease.Open(ctx, n.node, "app", lease.Config{}) })
	cfg := state.Config{SnapshotBytes: snapshotBytes}
	memory := persist(func() (m machine, err error) {
		m.swapper = &swapper{Registers: map[string]string{}}
		m.Replica, err = state.Open(ctx, n.node, "memory", m.swapper, cfg)
		return m, err
	})
	durable := persist(func() (m machine, err error) {
		s := loadSwapper(filepath.Join(n.Dir, name+".json"))
		m.swapper, *resumed = &s.swapper, s.At != nil
		m.Replica, err = state.Open(ctx, n.node, "durable", s, cfg)
		return m, err
	})
	n.machines = map[string]machine{memoryTopic: memory, durableTopic: durable}
	for _, m := range n.machines {
		go func() { <-m.Done(); must(m.Err()) }()
	}
	go n.work(leases, keptLease)
	go n.work(leases, passedLease)
	return nil
}

// openMember starts a node on the listener that the process has inherited, and waits until it is ready.
func (s spec) openMember() *stele.Node {
	ctx := context.Background()
	name := s.Peers[s.Index].Name
	listener, err := net.FileListener(os.NewFile(3, "listener"))
	must(err)

	// With small segments a store's log is trimmed, so an empty disk needs a snapshot.
	node, err := stele.Open(ctx, stele.Config{
		Name:           name,
		Dir:            filepath.Join(s.Dir, name),
		InitialMembers: s.Peers,
		Listener:       listener,
		LogHandler:     slog.NewTextHandler(os.Stderr, nil),
		SegmentBytes:   8 * snapshotBytes,
		JournalBytes:   4 << 20,
		DiskReserve:    4 << 20,
	})
	must(err)
	must(node.WaitReady(ctx))
	return node
}

// checkInSync fails unless a node has caught up, and has that many complete replicas of each topic.
func checkInSync(n *stele.Node, want map[string]int) error {
	replicas := map[string]int{}
	for _, p := range n.Status().Partitions {
		if p.Readable && !p.Target {
			replicas[p.Topic]++
		}
	}
	for topic, count := range want {
		if replicas[topic] < count {
			return fmt.Errorf("the node has these replicas: %v", replicas)
		}
	}

	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return n.WaitInSync(ctx)
}

// persist repeats a call until it succeeds or is refused.
func persist[T any](open func() (T, error)) T {
	for ; ; time.Sleep(100 * time.Millisecond) {
		v, err := open()
		if err == nil {
			return v
		}
		if stele.OutcomeOf(err) == stele.OutcomeRefused || errors.Is(err, state.ErrFailed) {
			must(err)
		}
		log.Print(err)
	}
}

// Access performs a, and returns it with its result.
func (n *Node) Access(a Access, result *Access) error {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	var err error
	switch m, isMachine := n.machines[a.Topic]; {
	case isMachine && a.Value != "":
		a.Old, err = m.Propose(ctx, []byte(a.Key+"="+a.Value))
		a.Saw = err == nil
	case isMachine:
		err = m.Read(ctx, func() { a.Old, a.Saw = m.Registers[a.Key], true })
	case a.Conditional:
		if _, err = n.store.Update(ctx, a.Key, []byte(a.Value), a.Revision); errors.Is(err, kv.ErrConflict) {
			a.Conflict, err = true, nil
		}
	case a.Value != "":
		_, err = n.store.Put(ctx, a.Key, []byte(a.Value))
	default:
		var e kv.Entry
		if e, err = n.store.Get(ctx, a.Key); err == nil || errors.Is(err, kv.ErrNotFound) {
			a.Old, a.Revision, a.Saw, err = string(e.Value), e.Revision, true, nil
		}
	}
	a.Failed = err != nil
	a.Unknown = a.Failed && (stele.OutcomeOf(err) == stele.OutcomeUnknown || errors.Is(err, state.ErrResultLost))
	*result = a
	return nil
}

// Offsets returns the offsets of a topic's commands and snapshots.
func (n *Node) Offsets(topic string, offsets *[]stele.OffsetRange) (err error) {
	*offsets, err = n.node.Offsets(context.Background(), topic)
	return err
}

// Restores returns how many snapshots a machine has restored in this process.
func (n *Node) Restores(topic string, count *int64) error {
	*count = n.machines[topic].restores.Load()
	return nil
}

// Cut breaks or mends all of the node's connections.
func (n *Node) Cut(cut bool, _ *bool) error {
	n.cut.Store(cut)
	return nil
}

func (n *Node) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return cutConn{c, &n.cut}, nil
}

type cutListener struct {
	net.Listener
	cut *atomic.Bool
}

func (l cutListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return cutConn{c, l.cut}, nil
}

type cutConn struct {
	net.Conn
	cut *atomic.Bool
}

func (c cutConn) Write(p []byte) (int, error) {
	if c.cut.Load() {
		_ = c.Close() // the write reports it
	}
	return c.Conn.Write(p)
}

// A swapper is a state machine. The command "key=value" sets a register and returns its
// old value.
type swapper struct {
	Registers map[string]string
	Next      stele.Offset
	restores  atomic.Int64
}

func (s *swapper) Apply(e state.Entry) (old string, _ error) {
	if e.Offset < s.Next {
		return "", state.Fail(fmt.Errorf("offset %d is applied after %d", e.Offset, s.Next-1))
	}
	key, value, _ := strings.Cut(string(e.Command), "=")
	old, s.Registers[key], s.Next = s.Registers[key], value, e.Offset+1
	return old, nil
}

func (s *swapper) Snapshot() (io.WriterTo, error) {
	data, err := json.Marshal(s)
	return bytes.NewReader(data), err
}

func (s *swapper) Restore(r io.Reader) error {
	s.restores.Add(1)
	clear(s.Registers)
	return json.NewDecoder(r).Decode(s)
}

// A fileSwapper is a swapper that implements state.Durable.
type fileSwapper struct {
	swapper
	At   []byte
	path string
}

func loadSwapper(path string) *fileSwapper {
	s := &fileSwapper{swapper: swapper{Registers: map[string]string{}}, path: path}
	if data, err := os.ReadFile(path); !errors.Is(err, fs.ErrNotExist) {
		must(err)
		must(json.Unmarshal(data, s))
	}
	return s
}

func (s *fileSwapper) Position() ([]byte, error) { return s.At, nil }

func (s *fileSwapper) Commit(position []byte) error {
	s.At = bytes.Clone(position)
	data, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if err := os.WriteFile(s.path+".new", data, 0o600); err != nil {
		return err
	}
	return os.Rename(s.path+".new", s.path)
}
