//go:build integration && linux

package containers

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/ledger"
)

const ledgerTopic = "ledger"

// The bounds on a pause in writes, from the manual.
const (
	// electionTimeout is the longest default in "When a node fails" of docs/cluster.md.
	electionTimeout = time.Second

	// failoverPause allows for one split vote, and for a second to find the new leader.
	failoverPause = 2*electionTimeout + time.Second

	// plannedPause applies to "Rolling restart" of docs/cluster.md and the other procedures there.
	// The leadership is transferred, so no writer waits as long as an election can take.
	plannedPause = electionTimeout

	// restartPause applies once the containers of a stopped cluster run again. It is a failover and
	// ContactTimeout of docs/reference/settings.md, for which a ready node may lack a leader.
	restartPause = failoverPause + 5*time.Second
)

// A ledgerLoad writes numbered records to one partition through each founder, and enters the results in
// a ledger. It sends no record twice, so any repetition is the cluster's.
type ledgerLoad struct {
	*ledger.Ledger
	api   *api
	stop  func()          // returns when the writers have ended
	acked [3]atomic.Int64 // by founder
}

// startLedger returns once a record has been acknowledged through each founder.
func startLedger(t *testing.T, a *api) *ledgerLoad {
	eventually(t, "the ledger's topic exists", func() error {
		_, err := a.call("a", "POST", "/topics/"+ledgerTopic, `{"partitions": 1, "replicas": 3}`)
		if hasStatus(err, 409) {
			return nil // an earlier try created it
		}
		return err
	})

	l := &ledgerLoad{Ledger: ledger.New(1), api: a}
	var writers sync.WaitGroup
	done := make(chan struct{})
	for i, node := range founders {
		writers.Go(func() { l.write(i, node, done) })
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

func (l *ledgerLoad) write(writer int, node string, done <-chan struct{}) {
	for {
		select {
		case <-done:
			return
		case <-time.After(25 * time.Millisecond):
		}

		n := l.Issue(1)[0]
		result, err := l.api.call(node, "POST", "/topics/"+ledgerTopic+"/records?partition=0", fmt.Sprint(n))
		if refusal, ok := errors.AsType[*statusError](err); ok {
			var failed struct{ Results string }
			_ = json.Unmarshal([]byte(refusal.body), &failed) // without results, the outcome counts as unknown
			result = failed.Results
		}

		var at ledger.Place
		if _, unparsed := fmt.Sscanf(result, "ok 1 0 %d", &at.Offset); err == nil && unparsed == nil {
			l.Acknowledge(writer, n, at)
			l.acked[writer].Add(1)
		} else if strings.HasPrefix(result, "retry ") || strings.HasPrefix(result, "refused ") {
			l.Reject(n)
		}
	}
}

// waitForWrites waits until twenty more records have been acknowledged through each of the nodes.
func (l *ledgerLoad) waitForWrites(t *testing.T, nodes ...string) {
	t.Helper()
	var before []int64
	for i := range l.acked {
		before = append(before, l.acked[i].Load())
	}

	for _, node := range nodes {
		i := slices.Index(founders, node)
		eventually(t, node+" accepts writes", func() error {
			if count := l.acked[i].Load() - before[i]; count < 20 {
				return fmt.Errorf("%d were acknowledged", count)
			}
			return nil
		})
	}
}

// during runs a step, and checks the longest time in which no node acknowledged a write. That time
// is counted from the start of the step until all of the nodes accept writes after it.
func (l *ledgerLoad) during(t *testing.T, what string, bound time.Duration, nodes []string, step func()) {
	t.Helper()
	l.MarkPauses()
	step()
	l.waitForWrites(t, nodes...)

	longest := l.LongestPauses()[0]
	t.Logf("%s: writes paused for %v, of at most %v", what, longest.Round(time.Millisecond), bound)
	assert.LessOrEqual(t, longest, bound, "the pause in writes: %s", what)
}

// resumes checks the pause in a cluster whose containers have all just been started.
func (l *ledgerLoad) resumes(t *testing.T, what string) {
	t.Helper()
	l.during(t, what, restartPause, founders, func() {})
	l.api.waitInSync(t, founders...)
}

// verify stops the writers, and compares their results with what each of the nodes reads.
func (l *ledgerLoad) verify(t *testing.T, nodes ...string) {
	t.Helper()
	l.stop()
	end := l.AcknowledgedEnds()[0]
	for _, node := range nodes {
		var log []string
		eventually(t, "the ledger is read through "+node, func() (err error) {
			log, err = l.read(node)
			return err
		})
		require.NoError(t, compare(l.Ledger, node, log, end))
	}
	t.Logf("%d acknowledged records are intact", l.Counts().Acked)
}

// read returns the values of the partition's records. Their offsets are their indexes.
func (l *ledgerLoad) read(node string) (log []string, _ error) {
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

// compare enters all that was read through a node in the ledger, and returns the violations.
// Each node must have the records below end.
func compare(l *ledger.Ledger, node string, log []string, end int64) error {
	for offset, value := range log {
		n, _ := strconv.ParseUint(value, 10, 64)
		if fmt.Sprint(n) != value {
			return fmt.Errorf("damaged: %s has %q at offset %d", node, value, offset)
		}
		l.Read(ledger.Number(n), ledger.Place{Offset: int64(offset)}, node)
	}

	if int64(len(log)) < end {
		l.Violate("lost: %s has %d of %d records", node, len(log), end)
	}
	return l.Err()
}

func TestEachNodeMustHaveEveryRecord(t *testing.T) {
	l := ledger.New(1)
	l.Issue(2)
	require.NoError(t, compare(l, "a", []string{"0", "1"}, 2))
	require.ErrorContains(t, compare(l, "b", []string{"0", "01"}, 2), "damaged")
	require.ErrorContains(t, compare(l, "b", []string{"0"}, 2), "lost")
	require.ErrorContains(t, compare(l, "c", []string{"0", "1", "1"}, 2), "read twice")
}
