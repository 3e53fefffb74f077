package kvstate

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

func TestListingStepsOverNoKeyOfADeletedRange(t *testing.T) {
	s := openStore(t, simfs.New(1), "db").(*store)
	var e rsm.Entry
	apply := func(c Command) Response {
		e.Offset++
		e.Command = c.Encode()
		result, err := s.Apply(e)
		require.NoError(t, err)
		require.NoError(t, s.Commit([]byte{1}))

		r, err := DecodeResponse(result)
		require.NoError(t, err)
		return r
	}

	var puts []Op
	for i := range MaxDeleted + 1000 {
		puts = append(puts, Op{Action: ActionPut, Key: fmt.Sprintf("p/%06d", i)})
	}
	for ops := range slices.Chunk(puts, MaxOps) {
		apply(Command{Type: CommandCommit, Ops: ops})
	}
	for rest := []Item{{Key: "p/"}}; len(rest) > 0; {
		rest = apply(Command{Type: CommandDeleteRange, First: rest[0].Key, End: "p0"}).Items
	}
	apply(Command{Type: CommandCommit, Ops: puts[5000:5001]})

	var steps int
	page, err := pebblestore.View(s.DB, func(r *pebblestore.Reader) (Response, error) {
		defer func() { steps = r.Steps() }()
		return readPage(r, Request{Type: RequestList, First: "p/", End: "p0", Limit: 10})
	})
	require.NoError(t, err)
	require.Len(t, page.Items, 1)
	require.Less(t, steps, 50)
}

func TestTheRequestForKeysKeepsItsBytes(t *testing.T) {
	q := Request{Type: RequestListKeys, First: "a", End: "b", Limit: 3}
	require.Equal(t, "\x01\x06\x01a\x01b\x03\x00\x00", string(q.Encode()))
}

func TestTheRequestForTheConfigurationKeepsItsBytes(t *testing.T) {
	q := Request{Type: RequestIsConfigured, After: 1024}
	require.Equal(t, "\x01\x07\x00\x00\x00\x80\x08\x00", string(q.Encode()))
}
