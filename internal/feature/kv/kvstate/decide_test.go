package kvstate

import (
	"bytes"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

func addOp(key string, by, least int64) Op {
	return Op{Action: ActionAdd, Key: key, Value: Addition{by, least}.Encode()}
}

func putOp(key, value string) Op { return Op{Action: ActionPut, Key: key, Value: []byte(value)} }

// A replica applies commits at rising offsets, without committing its batch.
type replica struct {
	stores.Store
	t    *testing.T
	next rsm.Entry
}

func newReplica(t *testing.T) *replica {
	return &replica{Store: openStore(t, simfs.New(1), "db"), t: t, next: rsm.Entry{Time: time.UnixMilli(0)}}
}

func (r *replica) apply(c Command) Response {
	r.next.Command = c.Encode()
	result, err := r.Apply(r.next)
	require.NoError(r.t, err)
	r.next.Offset++

	response, err := DecodeResponse(result)
	require.NoError(r.t, err)
	return response
}

func (r *replica) commit(ops ...Op) Response { return r.apply(Command{Type: CommandCommit, Ops: ops}) }

func (r *replica) read(q Request) Response {
	require.NoError(r.t, r.Commit([]byte("position")))
	result, err := r.Query(r.t.Context(), q.Encode())
	require.NoError(r.t, err)

	response, err := DecodeResponse(result)
	require.NoError(r.t, err)
	return response
}

func samplesOfVersion13() (commands, requests [][]byte) {
	list := Request{Type: RequestList, First: "a", End: "c", Limit: 2}
	listed, _ := RangeOf(list, Response{Items: []Item{{Key: "a", Revision: 1}, {Key: "b", Revision: 1}}}, "")
	expiring := addOp("a", 300, math.MinInt64)
	expiring.TTL = 9

	for _, ops := range [][]Op{
		{expiring, putOp("b", "x")},
		{listed.Op(list.Line()), addOp("a", -1, 0)},
		{listed.Op(list.Line())}, // it fails, as all below do
		{addOp("a", -300, 0)},
		{addOp("a", math.MaxInt64, 0)},
		{addOp("a", 1, 0), addOp("b", 1, 0)},
	} {
		commands = append(commands, Command{Type: CommandCommit, Ops: ops}.Encode())
	}
	return commands, [][]byte{
		Request{Type: RequestRevision}.Encode(),
		Request{Type: RequestTogether, Keys: []string{"b", "c"}, Lists: []Request{list, {Type: RequestListKeysBack, Limit: 1}}}.Encode(),
	}
}

func TestGoldenFormatsOfVersion13(t *testing.T) {
	commands, requests := samplesOfVersion13()
	checkGolden(t, "testdata/version13.golden", commands, requests)
}

// checkGolden compares the results of commands and requests on a new store with a file.
func checkGolden(t *testing.T, path string, commands, requests [][]byte) {
	s := openStore(t, simfs.New(1), "db")

	var got bytes.Buffer
	for i, command := range commands {
		result, err := s.Apply(rsm.Entry{Command: command, Offset: storage.Offset(i), Time: time.UnixMilli(900)})
		require.NoError(t, err)
		fmt.Fprintf(&got, "command %x: %x\n", command, result)
	}
	fmt.Fprintf(&got, "snapshot %x\n", snapshotOf(t, s))
	for _, request := range requests {
		response, err := s.Query(t.Context(), request)
		require.NoError(t, err)
		fmt.Fprintf(&got, "request %x: %x\n", request, response)
	}

	if *rewrite {
		require.NoError(t, os.WriteFile(path, got.Bytes(), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), got.String(), "a changed format needs a new version")
}

func TestMalformedArgumentsChangeNothing(t *testing.T) {
	r := newReplica(t)
	full := Range{count: MaxOps}.Op("k")
	for _, ops := range [][]Op{
		{{Action: ActionAdd, Key: "k"}},
		{{Action: ActionCheckRange, Key: "k"}},
		{{Action: ActionExpire, Key: "k"}},
		{{Action: 99, Key: "k"}},
		{full, full},
	} {
		require.Equal(t, StatusMalformed, r.commit(append(ops, putOp("a", ""))...).Status)
	}
	require.Equal(t, StatusMalformed, r.apply(Command{Type: CommandExpireBy, Ops: []Op{addOp("k", 1, 0)}}).Status)
	require.Equal(t, Response{Items: []Item{}}, r.read(Request{Type: RequestRevision}))
}

func TestAStoreRemembersThatItNeedsVersion13(t *testing.T) {
	r, restored := newReplica(t), newReplica(t)
	r.commit(putOp("a", "1"))
	require.Zero(t, r.read(Request{Type: RequestRevision}).Needs())

	r.commit(addOp("a", 1, 0))
	require.NoError(t, restored.Restore(bytes.NewReader(snapshotOf(t, r))))
	require.EqualValues(t, 13, restored.read(Request{Type: RequestRevision}).Needs())
}

func TestAdditionsAndRangesWaitForOverdueKeys(t *testing.T) {
	r := newReplica(t)
	r.commit(Op{Action: ActionAdd, Key: "k", TTL: 100, Value: Addition{}.Encode()})
	list := Request{Type: RequestList, First: "a", Limit: 5}
	listed, _ := RangeOf(list, r.read(list), "")

	for _, op := range []Op{listed.Op("a"), addOp("k", 1, 0)} {
		require.Equal(t, StatusOverdue, r.apply(Command{Type: CommandCommit, Ops: []Op{op}, Checked: true, Now: 100}).Status)
		require.Equal(t, StatusOK, r.apply(Command{Type: CommandCommit, Ops: []Op{op}, Checked: true, Now: 99}).Status)
	}
}

// The range has as many keys as before, and the same highest revision.
func TestARangeNoticesAnotherHistory(t *testing.T) {
	r := newReplica(t)
	r.commit(putOp("a", ""), putOp("b", ""), putOp("c", ""))
	backup := snapshotOf(t, r)

	r.commit(Op{Action: ActionDelete, Key: "a"})
	list := Request{Type: RequestList, First: "a", Limit: 5}
	listed, _ := RangeOf(list, r.read(list), "")

	require.NoError(t, r.Restore(bytes.NewReader(backup)))
	r.next.Epoch++
	r.commit(Op{Action: ActionDelete, Key: "b"})
	require.Equal(t, StatusConflict, r.commit(listed.Op("a")).Status)
}

// A range must fail exactly if one of its keys was added, changed or removed, and a sum must follow the ops before it.
func TestRangesAndSumsAgreeWithAModel(t *testing.T) {
	keys := []string{"A", "_stele/a", HandledPrefix + "1", "_stele/z", "a", "a\x00", "b", "c"}
	rng := rand.New(rand.NewPCG(1, 0))
	pick := func() string { return keys[rng.IntN(len(keys))] }

	type state struct {
		value    int64
		revision uint64
	}
	r := newReplica(t)
	model := map[string]state{}
	write := func() {
		next := maps.Clone(model)
		revision := stores.Revision(0, r.next.Offset)
		var ops []Op
		var sums []int64
		want := StatusOK
		for range 1 + rng.IntN(3) {
			switch key, n := pick(), rng.Int64N(9)-3; rng.IntN(3) {
			case 0:
				ops = append(ops, Op{Action: ActionDelete, Key: key})
				delete(next, key)
			case 1:
				ops = append(ops, putOp(key, strconv.FormatInt(n, 10)))
				next[key] = state{n, revision}
			default:
				ops = append(ops, addOp(key, n, 0))
				next[key] = state{next[key].value + n, revision}
				if sums = append(sums, next[key].value); next[key].value < 0 {
					want = StatusBelowBound
				}
			}
		}

		got := r.commit(ops...)
		require.Equal(t, want, got.Status)
		if want == StatusOK {
			require.Equal(t, sums, got.Sums())
			model = next
		}
	}

	outcomes := map[Status]int{}
	for range 1000 {
		types := []RequestType{RequestList, RequestListKeys, RequestListBack, RequestListKeysBack}
		q := Request{Type: types[rng.IntN(4)], First: pick(), End: []string{"", pick()}[rng.IntN(2)], Limit: 1 + rng.IntN(5)}
		page := r.read(q)
		_, pages := r.read(Request{Type: RequestTogether, Keys: keys[:2], Lists: []Request{q}}).Parts(2)
		require.Equal(t, []Response{page}, pages)

		last := ""
		if page.Status == StatusMore {
			_, complete := RangeOf(q, page, "")
			require.False(t, complete)
			last = page.Items[rng.IntN(len(page.Items))].Key
		}
		listed, complete := RangeOf(q, page, last)
		require.True(t, complete)

		before := model
		for range rng.IntN(3) {
			write()
		}
		changed := slices.ContainsFunc(keys, func(key string) bool {
			beyond := last != "" && key != last && (key < last) == q.Backward()
			return q.Contains(key) && !beyond && before[key] != model[key]
		})

		got := r.commit(listed.Op(q.Line())).Status
		require.Equal(t, changed, got == StatusConflict, "%+v up to %q", q, last)
		outcomes[got]++
	}
	require.Greater(t, min(outcomes[StatusOK], outcomes[StatusConflict]), 100)
}
