package queue

import (
	"encoding/hex"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/topic"
)

func FuzzJobPage(f *testing.F) {
	record := topic.Record{Value: []byte("v"), Timestamp: time.UnixMilli(3)}
	seed := jobPage{true, queuestate.Slot{Due: 9, Offset: 8}, []Job{{Record: record, Offset: 7, Attempts: 2, Until: time.UnixMilli(5), Error: "e"}}}.encode()
	require.Equal(f, "0109080107020501650600027600", hex.EncodeToString(seed))
	f.Add(seed)
	f.Fuzz(func(t *testing.T, b []byte) {
		if page, err := decodeJobPage(b); err == nil {
			again, err := decodeJobPage(page.encode())
			require.NoError(t, err)
			require.Equal(t, page, again)
		}
	})
}
