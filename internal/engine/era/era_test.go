package era

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

var sample = Table{{7, 60}, {8, 300}, {9, Open}}

func TestGoldenFormat(t *testing.T) {
	const golden = "03" + "07000000000000003c" + "0800000000000000ac02" + "0900000000000000ffffffffffffffff7f"
	require.Equal(t, golden, hex.EncodeToString(sample.Append(nil)), "a changed format needs a new version")
	require.EqualValues(t, 0x0807060504030204, IDOf(storage.Incarnation{1, 2, 3, 4, 5, 6, 7, 8, 9}, 3), "marks have this ID in their keys")
}

func TestEachOffsetHasOneEra(t *testing.T) {
	for offset, want := range map[storage.Offset]ID{0: 7, 59: 7, 60: 8, 299: 8, 300: 9} {
		require.Equal(t, want, sample.Of(offset))
	}
	require.EqualValues(t, 9, sample.Current())

	require.Equal(t, Table{{7, 60}, {8, 61}}, sample.Below(61))
	require.Equal(t, Table{{7, 60}}, sample.Below(60))
	require.Zero(t, sample.Below(301).Current())
}

func TestTheOldestErasAreForgotten(t *testing.T) {
	var table Table
	for i := range storage.Offset(maxEras + 2) {
		table = table.With(Era{ID(100 + i), i + 1})
	}
	require.Len(t, table, maxEras)
	require.EqualValues(t, 102, table.Of(0), "the record was at that offset in this era too")
}

func FuzzTable(f *testing.F) {
	f.Add(sample.Append(nil))
	f.Fuzz(func(t *testing.T, data []byte) {
		if table, err := Decode(data); err == nil {
			require.Equal(t, data, table.Append(nil))
			require.Equal(t, table, table.Below(Open))
		}
	})
}
