package backup

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

func headerWithSettings() header {
	return header{id: archiveID{1}, time: time.UnixMilli(1000), topics: []topicHeader{
		{name: "a", config: metastore.TopicConfig{Partitions: 1}, from: []storage.Offset{0}},
		{name: "b", config: metastore.TopicConfig{Partitions: 1, DeduplicationWindow: time.Minute}, from: []storage.Offset{0}},
	}}
}

func TestGoldenHeaderWithSettings(t *testing.T) {
	want := headerWithSettings()
	body := golden(t, "settings.v2", want.encode())
	d := codec.NewDecoder(body, errMalformed)
	require.Equal(t, want, readHeader(&d))
	require.NoError(t, d.End())

	for name, setting := range map[string][]byte{
		"repeated": {1, 16, 1}, "out of order": {0, 16, 1},
		"unknown": {1, 99, 1}, "no such topic": {2, 16, 1},
		"zero": {1, 17, 0},
	} {
		d := codec.NewDecoder(slices.Concat(body, setting), errMalformed)
		readHeader(&d)
		require.Error(t, d.End(), name)
	}
}

func FuzzHeader(f *testing.F) {
	h := headerWithSettings()
	f.Add(h.encode())
	f.Fuzz(func(t *testing.T, body []byte) {
		d := codec.NewDecoder(body, errMalformed)
		h := readHeader(&d)
		if d.End() == nil {
			require.Equal(t, body, h.encode())
		}
	})
}
