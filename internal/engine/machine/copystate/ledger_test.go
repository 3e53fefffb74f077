package copystate

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

var rewrite = flag.Bool("rewrite", false, "write the golden file anew")

var letters = Stream{Source: stream.Source, Channel: Redrive | 5}

func request(op ledgerOp, from, to storage.Offset) ledgerRequest {
	return ledgerRequest{op: op, stream: letters, offsets: Range{from, to}}
}

func (s *State) do(r ledgerRequest) error {
	if r.op == opRedrive {
		return s.Admit(r.span(), 0)
	}
	_, err := s.Apply(ext.Entry{}, r.encode())
	return err
}

func requireRoundTrip(t *testing.T, s *State) {
	again, err := Decode(s.Append(nil))
	require.NoError(t, err)
	require.Equal(t, s, again)
}

func TestEachOffsetIsSettledOnce(t *testing.T) {
	const n = 300
	rng, s, fates := rand.New(rand.NewPCG(1, 0)), newState(), map[storage.Offset]ledgerOp{}
	for len(fates) < n {
		from := storage.Offset(rng.IntN(n))
		r := request(opRedrive+ledgerOp(rng.IntN(2)), from, min(from+1+storage.Offset(rng.IntN(4)), n))
		free := true
		for o := from; o < r.offsets.To; o++ {
			free = free && fates[o] == 0
		}
		if !free {
			require.ErrorIs(t, s.do(r), errDelivered)
			continue
		}
		require.NoError(t, s.do(r))
		for o := from; o < r.offsets.To; o++ {
			fates[o] = r.op
		}
		requireRoundTrip(t, s)
	}
	l := s.Ledger(letters)
	require.Equal(t, Ranges{{0, n}}, l.Settled)
	for o, fate := range fates {
		require.Equal(t, fate == opDiscard, l.Discarded.Has(o), o)
	}
}

func TestOlderClientsWaitUntilTheGapsAreClosed(t *testing.T) {
	s := newState()
	offer := func(first, last uint64) error {
		return s.Admit(Span{letters, Mark{0, first}, Mark{0, last}}.Append(nil), 0)
	}
	require.NoError(t, offer(1, 1))
	require.NoError(t, s.do(request(opRedrive, 2, 3)))
	require.ErrorIs(t, offer(2, 3), errPicked)
	require.NoError(t, s.do(request(opRedrive, 1, 2)))
	require.EqualValues(t, version, s.Append(nil)[0])
	require.ErrorIs(t, offer(3, 3), errDelivered)

	skipped := request(opMerge, 0, 0)
	skipped.ledger.Settled = Ranges{{10, 20}}
	require.NoError(t, s.do(skipped))
	require.NoError(t, offer(4, 5), "a merged range has none of their letters")
	require.Equal(t, Ranges{{0, 5}, {10, 20}}, s.Ledger(letters).Settled)
}

func TestLedgersAreBounded(t *testing.T) {
	s := newState()
	for i := range storage.Offset(maxRanges) {
		require.NoError(t, s.settle(letters, 0, Range{4*i + 1, 4*i + 2}, false))
	}
	require.ErrorIs(t, s.do(request(opRedrive, 3, 4)), errScattered)
	require.NoError(t, s.do(request(opDiscard, 2, 5)), "it joins its neighbors")
	require.Less(t, len(s.Append(nil)), 1<<20)
	requireRoundTrip(t, s)

	s = newState()
	for i := range storage.Offset(maxDiscarded + 1) {
		require.NoError(t, s.do(request(opDiscard, 2*i, 2*i+1)))
	}
	l := s.Ledger(letters)
	require.True(t, l.Settled.Has(0) && !l.Discarded.Has(0) && l.Discarded.Has(2))
}

func goldenRequests() []ledgerRequest {
	redrive, merge, rebase := request(opRedrive, 3, 5), request(opMerge, 0, 0), request(opRebase, 0, 400)
	redrive.batch, merge.ledger.Settled, rebase.epoch = []byte("batch"), Ranges{{0, 2}, {300, 500}}, 1
	return []ledgerRequest{request(opRead, 0, 9), request(opPeek, 0, 9), redrive, request(opDiscard, 7, 8), merge, rebase}
}

func TestGoldenLedgers(t *testing.T) {
	s := newState()
	var text []byte
	for _, r := range goldenRequests() {
		again, err := decodeLedgerRequest(r.encode())
		require.NoError(t, err)
		require.Equal(t, r, again)
		text = fmt.Appendf(text, "request %x\n", r.encode())
		if r.op >= opRedrive {
			require.NoError(t, s.do(r))
		}
	}
	require.Equal(t, Ledger{1, Ranges{{0, 2}, {3, 5}, {7, 8}, {300, 400}}, Ranges{{7, 8}}, true}, s.Ledger(letters))
	text = fmt.Appendf(text, "span %x\nstate %x\n", goldenRequests()[2].span(), s.Append(nil))
	if *rewrite {
		require.NoError(t, os.WriteFile("testdata/ledgers.txt", text, 0o644))
	}
	want, err := os.ReadFile("testdata/ledgers.txt")
	require.NoError(t, err)
	require.Equal(t, string(want), string(text), "a changed format needs a new version")
}

func FuzzLedgers(f *testing.F) {
	s := newState()
	for _, r := range goldenRequests() {
		f.Add(s.Append(nil), r.encode(), r.span())
		_ = s.do(r)
	}
	f.Add(s.Append(nil), []byte{}, Span{letters, Mark{2, 4}, Mark{2, 4}}.Append(nil))
	f.Fuzz(func(t *testing.T, state, command, span []byte) {
		m, err := Decode(state)
		if err != nil {
			return
		}
		_, _ = m.Apply(ext.Entry{}, command)
		_ = m.(*State).Admit(span, 0)
		requireRoundTrip(t, m.(*State))
	})
}
