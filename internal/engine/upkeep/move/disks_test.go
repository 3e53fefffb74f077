package move

import (
	"encoding/hex"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

const goldenDisk = "05640205808001ac0207"

func TestGoldenDisk(t *testing.T) {
	d := Disk{Capacity: -3, Reserve: 100, Logs: map[storage.GroupID]int64{300: 7, 5: 1 << 14}}
	require.Equal(t, goldenDisk, hex.EncodeToString(d.encode()))

	_, err := decodeDisk(nil)
	require.Error(t, err, "no response is not a disk without space")
}

func FuzzDisk(f *testing.F) {
	golden, _ := hex.DecodeString(goldenDisk)
	f.Add(golden)
	f.Fuzz(func(t *testing.T, b []byte) {
		if d, err := decodeDisk(b); err == nil {
			again, err := decodeDisk(d.encode())
			require.NoError(t, err)
			require.Equal(t, d, again)
		}
	})
}

func TestSpaceOfAMovedReplicaCountsAsFreeForAWhile(t *testing.T) {
	now := time.Now()
	last := &Disk{Capacity: 100, Logs: map[storage.GroupID]int64{5: 60}}
	for _, want := range []int64{100, 100, 40} {
		d := &Disk{Capacity: 40}
		d.follow(last, now)
		require.Equal(t, want, d.Capacity)

		last = d
		now = now.Add(reclaimWithin / 2)
	}
}
