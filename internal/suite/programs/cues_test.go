//go:build integration

package programs

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/transport"
)

// An eventClass is a kind of moment at which a node has work under way.
type eventClass int

const (
	atFile  eventClass = iota // before a file is changed or synced
	atSync                    // before a sync of the journal or of ingress, on which acknowledgements wait
	atFrame                   // before a frame of raft is handled
	atCall                    // when a response is about to be sent, or has arrived
	atAck                     // when a workload has learned of a success
)

// A cue waits for one event.
type cue struct {
	class eventClass
	disks map[*simfs.FS]int // the members that it watches, by the disk of their process
	peer  bool              // it watches the other end of frames and calls
	skip  int               // events to let pass, or preferRare
	// act runs on the goroutine of the event. Its error fails a file operation.
	act func(member int) error

	what string        // the event
	done chan struct{} // closed after act
}

// preferRare makes a cue take an event with a chance that falls as more of its kind have been seen.
// Otherwise nearly all would be writes to the journal.
const preferRare = -1

// cues sees the file operations and the traffic of all nodes. It fires one cue at a time, and makes
// the syncs behind acknowledgements take time, so that there is a moment between a write and its sync.
type cues struct {
	failed  sync.Map // disks that have returned an error to their process
	crashed sync.Map // disks whose process outlives its crash for a moment

	mu        sync.Mutex
	rng       *rand.Rand
	slowSyncs bool
	disks     map[string]*simfs.FS // of the last process at each address
	seen      map[string]int       // events by kind
	waiting   *cue
}

func newCues(seed uint64) *cues {
	rng := rand.New(rand.NewPCG(seed, math.MaxUint64-9))
	return &cues{rng: rng, slowSyncs: rng.IntN(4) > 0, disks: map[string]*simfs.FS{}, seen: map[string]int{}}
}

// watch changes the configuration of a node so that its events are seen.
func (s *cues) watch(cfg *stele.Config) {
	fs := cfg.FS.(*simfs.FS)
	s.mu.Lock()
	s.disks[cfg.Transport.Addr()] = fs
	s.mu.Unlock()
	cfg.Transport = watchedTransport{cfg.Transport, s, fs}
	fs.SetWatch(func(op simfs.Op) error { return s.fileOperation(fs, op) })
}

// await runs during, and then waits a little for the event of q. It reports whether that came.
func (s *cues) await(q *cue, during func()) bool {
	q.done = make(chan struct{})
	s.mu.Lock()
	s.waiting = q
	s.mu.Unlock()
	during()
	select {
	case <-q.done:
	case <-time.After(3 * time.Second):
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	came := s.waiting == nil
	s.waiting = nil
	return came
}

// event fires the waiting cue if it is due. peer is the address of the other end, if there is one.
func (s *cues) event(class eventClass, kind string, fs *simfs.FS, peer string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen[kind]++
	q := s.waiting
	if q == nil || q.class != class {
		return nil
	}
	if q.peer && peer != "" {
		fs = s.disks[peer]
	}
	member, watched := q.disks[fs]
	switch {
	case !watched:
		return nil
	case q.skip > 0:
		q.skip--
		return nil
	case q.skip == preferRare && s.rng.IntN(s.seen[kind]/2+4) != 0:
		return nil
	}
	s.waiting, q.what = nil, kind
	defer close(q.done)
	return q.act(member)
}

func (s *cues) fileOperation(fs *simfs.FS, op simfs.Op) error {
	if op.Seq == 0 {
		return nil
	}
	acknowledges := op.Kind == simfs.OpSync && (strings.Contains(op.Path, "/journal/") || strings.Contains(op.Path, "/ingress/"))
	if acknowledges {
		time.Sleep(s.syncTime())
		_ = s.event(atSync, "a sync that commits "+fileKind(op.Path), fs, "")
	}
	err := s.event(atFile, operationNames[op.Kind]+fileKind(op.Path), fs, "")
	if _, crashed := s.crashed.Load(fs); crashed && acknowledges {
		err = syscall.EIO // or it could commit, and show to its readers, what the image of its disk lacks
	}
	if err != nil {
		s.failed.Store(fs, true)
	}
	return err
}

// crashing makes the syncs behind acknowledgements fail on a disk, also those that are under way.
func (s *cues) crashing(fs *simfs.FS) { s.crashed.Store(fs, true) }

func (s *cues) syncTime() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.slowSyncs {
		return 0
	}
	longest := drawFrom[time.Duration](s.rng, 2, 2, 2, 2, 8, 8, 8, 40) * time.Millisecond
	return time.Duration(s.rng.Int64N(int64(longest)))
}

func (s *cues) endSlowSyncs() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.slowSyncs = false
}

// hasFailed reports whether a disk has returned an error to its process.
func (s *cues) hasFailed(fs *simfs.FS) bool {
	_, failed := s.failed.Load(fs)
	return failed
}

func (s *cues) acknowledged(workload string, fs *simfs.FS) {
	_ = s.event(atAck, "a success of "+workload, fs, "")
}

var operationNames = map[simfs.OpKind]string{
	simfs.OpCreate: "create ", simfs.OpMkdir: "mkdir ", simfs.OpLink: "link ", simfs.OpRename: "rename ",
	simfs.OpRemove: "remove ", simfs.OpTruncate: "truncate ", simfs.OpPreallocate: "preallocate ", simfs.OpLock: "lock ",
	simfs.OpWrite: "write ", simfs.OpSync: "sync ", simfs.OpSyncDir: "syncdir ",
}

var (
	topicInPath  = regexp.MustCompile(`[^/]*@[^/]*`)
	numberInPath = regexp.MustCompile(`[0-9a-f]{6,}|[0-9]+`)
	fileKinds    sync.Map // by path, since the expressions are slow
)

// fileKind returns a path without its topic and its numbers.
func fileKind(path string) string {
	kind, ok := fileKinds.Load(path)
	if !ok {
		kind = numberInPath.ReplaceAllString(topicInPath.ReplaceAllString(path, "TOPIC"), "N")
		fileKinds.Store(path, kind)
	}
	return kind.(string)
}

// callKind tells apart the features that share a method.
func callKind(method string, req []byte) string {
	if method == "topic.request" && len(req) > 1 {
		return fmt.Sprint(method, "/", req[1])
	}
	return method
}

// A watchedTransport reports the traffic of the process on a disk.
type watchedTransport struct {
	transport.Transport
	cues *cues
	fs   *simfs.FS
}

func (w watchedTransport) Start(id transport.Identity, h transport.Handler) error {
	return w.Transport.Start(id, watchedHandler{h, w.cues, w.fs})
}

func (w watchedTransport) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	kind := callKind(method, req)
	resp, err := w.Transport.Call(ctx, to, method, req)
	if err == nil {
		_ = w.cues.event(atCall, "the arrival of a response to "+kind, w.fs, to)
	}
	return resp, err
}

type watchedHandler struct {
	transport.Handler
	cues *cues
	fs   *simfs.FS
}

func (h watchedHandler) HandleFrame(from transport.Peer, class transport.Class, frame []byte) {
	if class != transport.Control {
		_ = h.cues.event(atFrame, "a frame of class "+class.String(), h.fs, from.Addr)
	}
	h.Handler.HandleFrame(from, class, frame)
}

func (h watchedHandler) HandleCall(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
	kind := callKind(method, req)
	resp, err := h.Handler.HandleCall(ctx, from, method, req)
	_ = h.cues.event(atCall, "the end of "+kind, h.fs, from.Addr)
	return resp, err
}
