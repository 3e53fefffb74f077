package kvstate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

func TestAgingKeepsOneStepOfHistory(t *testing.T) {
	s, offset := openStore(t, simfs.New(1), "db"), storage.Offset(0)
	apply := func(c Command) Response {
		offset++
		result, err := s.Apply(rsm.Entry{Command: c.Encode(), Offset: offset, Time: time.UnixMilli(int64(offset))})
		require.NoError(t, err)
		require.NoError(t, s.Commit([]byte("position")))
		r, err := DecodeResponse(result)
		require.NoError(t, err)
		return r
	}
	put := func(key, value string) uint64 {
		return apply(Command{Type: CommandCommit, Ops: []Op{{Action: ActionPut, Key: key, Value: []byte(value)}}}).Revision
	}
	watch := func(key string, after uint64) Response {
		response, err := s.Query(t.Context(), Request{Type: RequestWatch, First: key, End: key + "\x00", After: after}.Encode())
		require.NoError(t, err)
		r, err := DecodeResponse(response)
		require.NoError(t, err)
		return r
	}
	first := put("a", "secret")
	apply(Command{Type: CommandAge})
	marked := int64(offset)
	put("a", "public")
	require.Equal(t, StatusConflict, apply(Command{Type: CommandAge}).Status, "a second proposer")
	require.Len(t, watch("a", 0).Items, 2)

	apply(Command{Type: CommandAge, Now: marked})
	require.NotContains(t, string(snapshotOf(t, s)), "secret")
	require.Equal(t, StatusCompacted, watch("a", 0).Status)
	require.Equal(t, StatusOK, watch("b", 0).Status, "it has missed nothing")
	require.Len(t, watch("a", first).Items, 1)

	apply(Command{Type: CommandAge, Now: int64(offset)})
	require.Equal(t, StatusCompacted, watch("a", first).Status)
	mark, err := s.(*store).Get([]byte{tableAge})
	require.NoError(t, err)
	require.Nil(t, mark)
}
