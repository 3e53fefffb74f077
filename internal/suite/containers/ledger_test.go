//go:build integration && linux

package containers

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const ledgerTopic = "ledger"

// The bounds on a pause in writes, from the manual.
const (
	// electionTimeout is the longest default in "Dead marking" of docs/lifecycle.md.
	electionTimeout = time.Second

	// failoverPause allows for one split vote, and for a second to find the new leader.
	failoverPause = 2*electionTimeout + time.Second

	// plannedPause applies to "Rolling restart" of docs/operations.md and the other procedures there.
	// The leadership is transferred, so no writer waits as long as an election can take.
	plannedPause = electionTimeout

	// restartPause applies once the containers of a stopped cluster run again. It is a failover and
	// ContactTimeout of docs/configuration.md, for which a ready node may lack a leader.
	restartPause = failoverPause + 5*time.Second
)

// A ledger writes numbered records to one partition through each founder, and remembers the results.
// It sends no record twice, so any repetition is the cluster's.
type ledger struct {
	api  *api
	stop func() // returns when the writers have ended

	mu struct {
		sync.Mutex
		acks    []ack           // in the order of their responses
		unknown map[string]bool // the values that may have been appended
	}
}

// An ack is an acknowledged record.
type ack struct {
	node   string
	value  string
	offset int
	at     time.Time
}

// startLedger returns once a record has been acknowledged through each founder.
func startLedger(t *testing.T, a *api) *ledger {
	eventually(t, "the ledger's topic exists", func() error {
		_, err := a.call("a", "POST", "/topics/"+ledgerTopic, `{"partitions": 1, "replicas": 3}`)
		if hasStatus(err, 409) {
			return nil // an earlier try created it
		}
		return err
	})

	l := &ledger{api: a}
	l.mu.unknown = map[string]bool{}

	var writers sync.WaitGroup
	done := make(chan struct{})
	for _, node := range founders {
		writers.Go(func() { l.write(node, done) })
	}
	l.stop = sync.OnceFunc(func() {
		close(done)
		writers.Wait()
	})
	t.Cleanup(l.stop)

	l.waitForWrites(t, founders...)
	a.waitInSync(t, founders...)
	return l
}

func (l *ledger) write(node string, done <-chan struct{}) {
	for n := 0; ; n++ {
		select {
		case <-done:
			return
		case <-time.After(25 * time.Millisecond):
		}

		value := fmt.Sprint(node, "-", n)
		result, err := l.api.call(node, "POST", "/topics/"+ledgerTopic+"/records?partition=0", value)
		if refusal, ok := errors.AsType[*statusError](err); ok {
			var failed struct{ Results string }
			_ = json.Unmarshal([]byte(refusal.body), &failed) // without results, the outcome counts as unknown
			result = failed.Results
		}
		l.record(node, value, result, err)
	}
}

func (l *ledger) record(node, value, result string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	var offset int
	if _, unparsed := fmt.Sscanf(result, "ok 1 0 %d", &offset); err == nil && unparsed == nil {
		l.mu.acks = append(l.mu.acks, ack{node, value, offset, time.Now()})
	} else if !strings.HasPrefix(result, "retry ") && !strings.HasPrefix(result, "refused ") {
		l.mu.unknown[value] = true
	}
}

func (l *ledger) acks() []ack {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.acks
}

// waitForWrites waits until twenty more records have been acknowledged through each of the nodes.
func (l *ledger) waitForWrites(t *testing.T, nodes ...string) {
	t.Helper()
	before := len(l.acks())
	for _, node := range nodes {
		eventually(t, node+" accepts writes", func() error {
			count := 0
			for _, a := range l.acks()[before:] {
				if a.node == node {
					count++
				}
			}
			if count < 20 {
				return fmt.Errorf("%d were acknowledged", count)
			}
			return nil
		})
	}
}

// during runs a step, and checks the longest time in which no node acknowledged a write. That time
// is counted from the start of the step until all of the nodes accept writes after it.
func (l *ledger) during(t *testing.T, what string, bound time.Duration, nodes []string, step func()) {
	t.Helper()
	last := time.Now()
	before := len(l.acks())
	step()
	l.waitForWrites(t, nodes...)

	var longest time.Duration
	for _, a := range l.acks()[before:] {
		longest = max(longest, a.at.Sub(last))
		last = a.at
	}
	t.Logf("%s: writes paused for %v, of at most %v", what, longest.Round(time.Millisecond), bound)
	assert.LessOrEqual(t, longest, bound, "the pause in writes: %s", what)
}

// resumes checks the pause in a cluster whose containers have all just been started.
func (l *ledger) resumes(t *testing.T, what string) {
	t.Helper()
	l.during(t, what, restartPause, founders, func() {})
	l.api.waitInSync(t, founders...)
}

// verify stops the writers, and compares their results with what each of the nodes reads.
func (l *ledger) verify(t *testing.T, nodes ...string) {
	t.Helper()
	l.stop()
	for _, node := range nodes {
		var log []string
		eventually(t, "the ledger is read through "+node, func() (err error) {
			log, err = l.read(node)
			return err
		})
		require.NoError(t, compare(l.acks(), l.mu.unknown, log), "through %s", node)
	}
	t.Logf("%d acknowledged records are intact", len(l.acks()))
}

// read returns the values of the partition's records. Their offsets are their indexes.
func (l *ledger) read(node string) (log []string, _ error) {
	text, err := l.api.call(node, "GET", "/topics/"+ledgerTopic+"/records?partition=0&from=start", "")
	if err != nil {
		return nil, err
	}

	for line := range strings.Lines(text) {
		var record struct {
			Value string
			Next  *int
			Error string
		}
		if err := json.Unmarshal([]byte(line), &record); err != nil || record.Error != "" {
			return nil, fmt.Errorf("the response has the line %s", line)
		}
		if record.Next == nil {
			log = append(log, record.Value)
		}
	}
	return log, nil
}

// compare returns an error if a record was lost, repeated or reordered, or appended although it failed.
func compare(acks []ack, unknown map[string]bool, log []string) error {
	allowed := maps.Clone(unknown)
	next := map[string]int{}
	for _, a := range acks {
		if a.offset >= len(log) || log[a.offset] != a.value {
			return fmt.Errorf("lost: %s is not at offset %d", a.value, a.offset)
		}
		if a.offset < next[a.node] {
			return fmt.Errorf("reordered: %s precedes an earlier record of its writer", a.value)
		}
		next[a.node] = a.offset
		allowed[a.value] = true
	}

	for offset, value := range log {
		if !allowed[value] {
			return fmt.Errorf("repeated or failed: %s is at offset %d, and first at %d", value, offset, slices.Index(log, value))
		}
		delete(allowed, value)
	}
	return nil
}

func TestTheLedgerFindsEachKindOfDamage(t *testing.T) {
	unknown := map[string]bool{"a-2": true}
	acks := []ack{{node: "a", value: "a-0", offset: 0}, {node: "a", value: "a-1", offset: 1}}
	require.NoError(t, compare(acks, unknown, []string{"a-0", "a-1"}))
	require.NoError(t, compare(acks, unknown, []string{"a-0", "a-1", "a-2"}))

	require.ErrorContains(t, compare(acks, unknown, []string{"a-0"}), "lost")
	require.ErrorContains(t, compare(acks, unknown, []string{"a-0", "a-2"}), "lost")
	require.ErrorContains(t, compare(acks, unknown, []string{"a-0", "a-1", "a-1"}), "repeated")
	require.ErrorContains(t, compare(acks, unknown, []string{"a-0", "a-1", "a-3"}), "failed")
	require.ErrorContains(t, compare([]ack{acks[1], acks[0]}, unknown, []string{"a-0", "a-1"}), "reordered")
}
