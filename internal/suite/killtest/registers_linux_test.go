//go:build integration

package killtest

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/stelelog/stele/topic/kv"
)

const (
	memoryTopic  = "_stele.state.memory"
	durableTopic = "_stele.state.durable"
	kvTopic      = "_stele.kv.app"
)

var registerTopics = []string{memoryTopic, durableTopic, kvTopic}

// registers is the number of keys in each topic.
const registers = 4

func key(i int) string { return fmt.Sprint("key-", i) }

// An Access is an operation on a register, with its result. Each value is written once.
type Access struct {
	Topic, Key  string
	Value       string // empty in a read
	Conditional bool   // the write requires Old, which has Revision
	Old         string
	Revision    kv.Revision

	Saw             bool // the register had Old
	Conflict        bool
	Failed, Unknown bool
}

var registerModel = porcupine.Model{
	Init: func() any { return "" },
	Step: func(before, input, _ any) (bool, any) {
		switch a := input.(Access); {
		case a.Conditional && before != a.Old:
			return a.Conflict || a.Unknown, before
		case a.Conflict, a.Saw && before != a.Old:
			return false, before
		case a.Value != "":
			return true, a.Value
		}
		return true, before
	},
}

// A history records accesses in the test's process, so that a kill loses none.
type history struct {
	began  time.Time
	values atomic.Int64

	mu  sync.Mutex
	ops []porcupine.Operation
}

// load accesses a topic through p until p dies.
func (h *history) load(p *process, topic string) {
	for err := error(nil); err == nil; time.Sleep(rand.N(10 * time.Millisecond)) {
		var seen Access
		a := Access{Topic: topic, Key: key(rand.N(registers))}
		if seen, err = h.perform(p, a); !seen.Saw {
			continue
		}
		a.Value = fmt.Sprint(h.values.Add(1), strings.Repeat(".", 100))
		if topic == kvTopic && rand.N(3) > 0 {
			a.Conditional, a.Old, a.Revision = true, seen.Old, seen.Revision
		}
		_, err = h.perform(p, a)
	}
}

// perform records an access. An error means that p has died.
func (h *history) perform(p *process, a Access) (result Access, err error) {
	op := porcupine.Operation{Call: int64(time.Since(h.began))}
	if err = p.Call("Node.Access", a, &result); err != nil {
		result = a
		result.Failed, result.Unknown = true, true
	}
	op.Input, op.Return = result, int64(time.Since(h.began))
	if result.Unknown {
		op.Return = math.MaxInt64
	}
	if !result.Failed || result.Unknown && a.Value != "" {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.ops = append(h.ops, op)
	}
	return result, err
}

// check must be called after all nodes have died.
func (h *history) check(t *testing.T) {
	for _, topic := range registerTopics {
		byKey, total, unknown, conflicts := map[string][]porcupine.Operation{}, 0, 0, 0
		for _, op := range h.ops {
			if a := op.Input.(Access); a.Topic == topic {
				byKey[a.Key], total = append(byKey[a.Key], op), total+1
				if a.Unknown {
					unknown++
				} else if a.Conflict {
					conflicts++
				}
			}
		}
		t.Logf("%s: %d operations, %d with an unknown outcome, %d conflicts", topic, total, unknown, conflicts)
		for key, ops := range byKey {
			if !porcupine.CheckOperations(registerModel, ops) {
				t.Errorf("%s of %s is not linearizable: %+v", key, topic, ops)
			}
		}
	}
}
