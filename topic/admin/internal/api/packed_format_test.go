//go:build integration

package api

import (
	"bytes"
	_ "embed"
	"io"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"
)

//go:embed testdata/packed-v1.golden
var golden []byte

var goldenRecords = []RawRecord{
	{Partition: 7, Offset: 300, Timestamp: 2000, Key: []byte("k"), Value: []byte("t\n\xff")},
	{Timestamp: -1, Key: []byte{}},
}

const goldenLine = `{"next":1}` + "\n"

// repack reads a response, and encodes all that precedes its first error again.
func repack(response io.Reader) (again []byte, err error) {
	r := NewRecordReader(response)
	for {
		var record RawRecord
		switch line, err := r.Next(&record); {
		case err != nil:
			return again, err
		case line != nil:
			again = append(again, line...)
		default:
			again = record.Line().Raw().AppendPacked(again)
		}
	}
}

func TestPackedRecordsKeepTheirFormat(t *testing.T) {
	var encoded []byte
	r := NewRecordReader(bytes.NewReader(golden))
	for _, want := range goldenRecords {
		encoded = want.AppendPacked(encoded)

		var got RawRecord
		line, err := r.Next(&got)
		require.NoError(t, err)
		require.Nil(t, line)
		require.Equal(t, want, got)
	}
	require.Equal(t, golden, append(encoded, goldenLine...))
}

func TestPackedRecordsOfAnySizeArriveInPieces(t *testing.T) {
	var response []byte
	for _, size := range []int{0, 64<<10 - 8, 64<<10 - 7, 64<<10 - 6, 200 << 10, 1} {
		response = RawRecord{Value: bytes.Repeat([]byte{byte(size)}, size)}.AppendPacked(response)
	}

	again, err := repack(iotest.HalfReader(bytes.NewReader(response)))
	require.Equal(t, io.EOF, err)
	require.True(t, bytes.Equal(response, again))
}

func TestAPageThatIsCutOffIsAnError(t *testing.T) {
	for n := range len(golden) - 1 {
		_, err := ReadPage(bytes.NewReader(golden[:n]), func(*RawRecord) {})
		require.Error(t, err, "after %d bytes", n)
		require.NotErrorIs(t, err, ErrMalformed, "another node must be tried")
	}
}

func FuzzRecordReader(f *testing.F) {
	f.Add(golden)
	f.Add([]byte{packedVersion, 0xff, 0xff, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, response []byte) {
		again, _ := repack(bytes.NewReader(response))
		require.True(t, bytes.HasPrefix(response, again))
	})
}

func TestAPageThatIsCutOffInARecordsLineIsAnError(t *testing.T) {
	const line = `{"partition":0,"offset":1,"timestamp":2,"headers":[{"key":"h"}]}` + "\n"
	for n := range len(line) + 1 {
		_, err := ReadPage(bytes.NewReader([]byte(line[:n])), func(*RawRecord) {})
		require.ErrorIs(t, err, io.EOF, "after %d bytes", n)
	}
}
