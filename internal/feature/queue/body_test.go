package queue

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/deliver/flat"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/topic"
)

func sampleBody(value []byte) body {
	return body{flat.Append(nil, &topic.Record{Timestamp: time.UnixMilli(5), Value: value}), 300, "why"}
}

func TestBodyFormat(t *testing.T) {
	b := sampleBody([]byte("v"))
	want, err := os.ReadFile("testdata/body-v4.golden")
	require.NoError(t, err)
	require.Equal(t, string(want), fmt.Sprintf("%x\n", b.encode()))
	require.Equal(t, b, decodeBody(b.encode()))

	// An earlier release stored only the record, and so does this one if the rest does not fit.
	require.Equal(t, body{record: b.record, appended: 5}, decodeBody(string(b.record)))
	large := sampleBody(make([]byte, queuestate.MaxBody-8))
	require.Len(t, large.encode(), len(large.record))
}

func FuzzBody(f *testing.F) {
	f.Add(sampleBody(nil).encode())
	f.Fuzz(func(t *testing.T, encoded string) {
		b := decodeBody(encoded)
		require.Equal(t, encoded[:len(b.record)], string(b.record))
	})
}
