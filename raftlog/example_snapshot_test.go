package raftlog_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/transport"
)

const (
	stateFile    = "state"    // the state from which the replica starts
	incomingFile = "incoming" // a snapshot that was received and is not yet the state

	// These are tiny, so that the example trims its log. Use thousands of entries and megabytes.
	saveEvery = 8       // entries
	keepBytes = 4 << 10 // of the log, for followers that are slightly behind
)

// wikiSnapshot is the content of both files, and of the response to a replica that is behind.
type wikiSnapshot struct {
	Pages map[string]string

	// The last applied entry, and the configuration as of that entry.
	Index raftlog.Index
	Term  raftlog.Term
	Conf  raftlog.ConfState

	SenderTerm raftlog.Term // set by the sender
	Reset      uint64       // set by the receiver
}

// wiki is a state machine of "title=text" entries. Each call of OpenGroup gets a new one.
type wiki struct {
	node  *wikiNode
	group atomic.Pointer[raftlog.Group] // nil until OpenGroup returns, which may be after the first Apply
	saved raftlog.Index                 // the index in stateFile

	mu    sync.Mutex
	state wikiSnapshot
}

func (w *wiki) Apply(entries []raftlog.Entry, _ []raftlog.Result) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, e := range entries {
		w.state.Index = e.Index
		w.state.Term = e.Term
		if e.Kind != storage.EntryNormal {
			w.state.Conf = *e.Conf
		} else if title, text, ok := strings.Cut(string(e.Data), "="); ok {
			w.state.Pages[title] = text
		}
	}
	return nil
}

// Applied saves the state from time to time, and then trims the entries that the saved state covers.
func (w *wiki) Applied(last raftlog.Index) {
	group := w.group.Load()
	if group == nil || last < w.saved+saveEvery {
		return
	}

	// Only Apply changes the state, and it never runs concurrently with Applied.
	if err := w.node.write(stateFile, &w.state); err != nil {
		w.node.log.Print("cannot save the state: ", err)
		return
	}
	w.saved = last

	if err := group.TrimLog(last, 2*keepBytes, keepBytes); err != nil {
		w.node.log.Print("cannot trim the log: ", err)
	}
}

// wikiNode is a node with one replica, whose ID is the same as the node's.
type wikiNode struct {
	id  raftlog.NodeID
	fs  storage.FS
	dir string // must exist
	net transport.Transport
	log *log.Logger

	store   *storage.Store
	host    *raftlog.Host
	wiki    atomic.Pointer[wiki]
	behind  chan raftlog.NodeID // the leader to fetch a snapshot from
	cancel  context.CancelFunc
	fetcher sync.WaitGroup
}

func (n *wikiNode) start() (err error) {
	n.store, err = storage.Open(storage.Config{
		FS:              n.fs,
		Dir:             n.fs.PathJoin(n.dir, "raft"),
		Name:            n.id.String(),
		Cluster:         "hello",
		JournalFileSize: 256 << 10,
		SegmentSize:     keepBytes, // TrimLog deletes whole segments
	})
	if err != nil {
		return err
	}

	n.host, err = raftlog.Open(raftlog.Config{Node: n.id, Store: n.store, Sender: n, Tick: 20 * time.Millisecond})
	if err != nil {
		return errors.Join(err, n.store.Close())
	}

	ctx, cancel := context.WithCancel(context.Background())
	n.cancel = cancel
	n.behind = make(chan raftlog.NodeID, 1)
	identity := transport.Identity{Cluster: "hello", Name: n.id.String(), Node: uint64(n.id), Process: rand.Uint64()}
	if err := errors.Join(n.openReplica(), n.net.Start(identity, n)); err != nil {
		n.stop()
		return err
	}

	n.fetcher.Go(func() { n.fetchSnapshots(ctx) })
	return nil
}

func (n *wikiNode) stop() {
	n.cancel()
	n.fetcher.Wait()
	_ = n.host.Close(context.Background())
	_ = n.net.Close()
	_ = n.store.Close()
}

// fetchSnapshots needs no retries of its own, because OnBehind repeats while the replica is behind.
func (n *wikiNode) fetchSnapshots(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case leader := <-n.behind:
			if err := n.installSnapshot(ctx, leader); err != nil && ctx.Err() == nil {
				n.log.Print("cannot install a snapshot: ", err)
			}
		}
	}
}

// installSnapshot follows the steps in the comment of Host.ResetGroup.
func (n *wikiNode) installSnapshot(ctx context.Context, leader raftlog.NodeID) error {
	response, err := n.net.Call(ctx, leader.String(), "snapshot", nil) // use OpenStream for a large one
	if err != nil {
		return err
	}
	var s wikiSnapshot
	if err := json.Unmarshal(response, &s); err != nil {
		return err
	}

	// Step 1: store the snapshot and a random ID, and keep the current state.
	s.Reset = rand.Uint64()
	if err := n.write(incomingFile, &s); err != nil {
		return err
	}

	// Step 2: reset the log.
	begin := raftlog.Begin{Reset: s.Reset, Index: s.Index, Term: s.Term, Conf: s.Conf}
	err = n.host.ResetGroup(ctx, raftlog.ReplicaID(n.id), begin, s.SenderTerm)
	switch {
	case errors.Is(err, raftlog.ErrOutcomeUnknown):
		return err // the node is stopping or has failed, and its next start takes the remaining steps
	case errors.Is(err, raftlog.ErrResetHeld):
		err = nil // the replica has caught up meanwhile
	}
	return errors.Join(err, n.openReplica())
}

// resolveIncoming is step 3: a received snapshot becomes the state if the log was reset to it, and
// is deleted otherwise.
func (n *wikiNode) resolveIncoming() error {
	var incoming wikiSnapshot
	if found, err := n.read(incomingFile, &incoming); !found {
		return err
	}

	replicas := n.host.Replicas()
	switch {
	case len(replicas) == 0:
		return raftlog.ErrClosed // nothing is known of the log, so keep the snapshot
	case replicas[0].Log.Reset == incoming.Reset:
		return n.rename(incomingFile, stateFile)
	default:
		return n.fs.Remove(n.fs.PathJoin(n.dir, incomingFile))
	}
}

// openReplica takes steps 3 and 4. It also runs at every start, since a crash can follow any step.
func (n *wikiNode) openReplica() error {
	if err := n.resolveIncoming(); err != nil {
		return err
	}

	initial := raftlog.ConfState{Voters: []raftlog.ReplicaID{1, 2, 3}}
	w := &wiki{node: n}
	found, err := n.read(stateFile, &w.state)
	if err != nil {
		return err
	}
	if !found {
		w.state = wikiSnapshot{Pages: map[string]string{}, Conf: initial}
	}
	w.saved = w.state.Index

	group, err := n.host.OpenGroup(raftlog.GroupOptions{
		Group:   2,
		Replica: raftlog.ReplicaID(n.id),
		Peers:   map[raftlog.ReplicaID]raftlog.NodeID{1: 1, 2: 2, 3: 3, 4: 4},
		Create:  &raftlog.Begin{Index: 1, Term: 1, Conf: initial},
		Join:    true,
		Machine: w,
		State:   &raftlog.AppliedState{Index: w.state.Index, Conf: w.state.Conf},
		OnBehind: func(leader raftlog.NodeID) {
			select {
			case n.behind <- leader:
			default: // it must not block
			}
		},
	})
	if errors.Is(err, raftlog.ErrReplicaOpen) {
		return nil // ResetGroup refused the snapshot before it closed the replica
	}
	if err != nil {
		return err
	}

	w.group.Store(group)
	n.wiki.Store(w)
	return nil
}

// write replaces a file atomically and durably.
func (n *wikiNode) write(name string, s *wikiSnapshot) error {
	f, err := n.fs.Create(n.fs.PathJoin(n.dir, name+".tmp"), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	if err := errors.Join(json.NewEncoder(f).Encode(s), f.Sync(), f.Close()); err != nil {
		return err
	}
	return n.rename(name+".tmp", name)
}

// rename renames a file durably.
func (n *wikiNode) rename(from, to string) error {
	if err := n.fs.Rename(n.fs.PathJoin(n.dir, from), n.fs.PathJoin(n.dir, to)); err != nil {
		return err
	}

	dir, err := n.fs.OpenDir(n.dir)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// read reports whether it has read the file. A missing file is not an error.
func (n *wikiNode) read(name string, s *wikiSnapshot) (found bool, err error) {
	f, err := n.fs.Open(n.fs.PathJoin(n.dir, name))
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer f.Close()

	data, err := io.ReadAll(f)
	if err == nil {
		err = json.Unmarshal(data, s)
	}
	return err == nil, err
}

// Send implements raftlog.Sender.
func (n *wikiNode) Send(to raftlog.NodeID, class uint8, frame []byte) {
	n.net.Send(to.String(), transport.Class(class), frame)
}

// HandleFrame, HandleCall and HandleStream implement transport.Handler.
func (n *wikiNode) HandleFrame(from transport.Peer, _ transport.Class, frame []byte) {
	n.host.HandleFrame(raftlog.NodeID(from.Node), frame)
}

// HandleCall responds with a snapshot.
func (n *wikiNode) HandleCall(context.Context, transport.Peer, string, []byte) ([]byte, error) {
	w := n.wiki.Load()
	if w == nil {
		return nil, errors.New("the replica is not open")
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.state
	s.SenderTerm = w.group.Load().Status().Term // must be read after the state
	return json.Marshal(s)
}

func (n *wikiNode) HandleStream(context.Context, transport.Peer, string, transport.Stream) error {
	return errors.ErrUnsupported
}

// countPages returns the number of pages, including all that were acknowledged before the call.
func (n *wikiNode) countPages(ctx context.Context) (count int, err error) {
	err = keepTrying(ctx, func() error {
		w := n.wiki.Load() // a snapshot replaces it, and fails its reads with ErrRetry
		if _, err := w.group.Load().ReadIndex(ctx); err != nil {
			return err
		}

		w.mu.Lock()
		defer w.mu.Unlock()
		count = len(w.state.Pages)
		return nil
	})
	return count, err
}

// writePage may apply its entry twice, which is harmless here.
func writePage(ctx context.Context, nodes []*wikiNode, title string) error {
	return withLeader(ctx, nodes, func(leader *raftlog.Group) error {
		done := make(chan error, 1)
		leader.Propose([]byte(title+"="+strings.Repeat("text ", 200)), func(p raftlog.Proposal) { done <- p.Err })
		return <-done
	})
}

// withLeader retries f on the replica that leads.
func withLeader(ctx context.Context, nodes []*wikiNode, f func(*raftlog.Group) error) error {
	return keepTrying(ctx, func() error {
		for _, n := range nodes {
			if group := n.wiki.Load().group.Load(); group.Status().Role.IsLeader() {
				return f(group)
			}
		}
		return raftlog.ErrRetry
	})
}

// keepTrying calls f until it succeeds or is refused, or ctx ends.
func keepTrying(ctx context.Context, f func() error) error {
	for {
		if err := f(); err == nil || errors.Is(err, raftlog.ErrRefused) || ctx.Err() != nil {
			return err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// Three replicas trim their logs. A fourth is added later and cannot replay the log, so it installs
// a snapshot. Any node may be killed at any point, and continues when it is started again.
func Example_snapshot() {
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
	var nodes []*wikiNode
	for id := raftlog.NodeID(1); id <= 4; id++ {
		n := &wikiNode{
			id:  id,
			fs:  storage.DiskFS(),
			dir: filepath.Join(dir, id.String()),
			net: network.Transport(id.String()),
			log: log.Default(),
		}
		check(os.Mkdir(n.dir, 0o700))
		check(n.start())
		defer n.stop()
		nodes = append(nodes, n)
	}

	for i := range 24 {
		check(writePage(ctx, nodes, fmt.Sprint("page ", i)))
	}

	change := raftlog.Change{ID: raftlog.ChangeID{1}, Learners: []raftlog.ReplicaID{4}}
	check(withLeader(ctx, nodes, func(leader *raftlog.Group) error { return leader.ChangeMembers(ctx, change) }))

	late := nodes[3]
	count, err := late.countPages(ctx)
	check(err)
	fmt.Println(late.id, "has", count, "pages")
	fmt.Println("from a snapshot:", late.host.Replicas()[0].Log.Reset != 0)

	check(writePage(ctx, nodes, "one more"))
	count, err = late.countPages(ctx)
	check(err)
	fmt.Println(late.id, "has", count, "pages")
	// Output:
	// n4 has 24 pages
	// from a snapshot: true
	// n4 has 25 pages
}
