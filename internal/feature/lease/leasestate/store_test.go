package leasestate

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/storage"
)

func newStore(t testing.TB) *store {
	s, err := Kind().Open(stores.Env{})
	require.NoError(t, err)
	return s.(*store)
}

func apply(t testing.TB, s *store, offset storage.Offset, c Command) Status {
	result, err := s.Apply(rsm.Entry{Offset: offset, Command: c.Encode()})
	require.NoError(t, err)
	r, err := DecodeResponse(result)
	require.NoError(t, err)
	return r.Status
}

var acquire = Command{OpAcquire, "a", Lease{Owner: [16]byte{7}, TTL: time.Second, Value: []byte("v")}}

func TestARenewalDefeatsAnExpiryInFlight(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := newStore(t)
		require.Equal(t, StatusGranted, apply(t, s, 0, acquire))
		expiries, wait := s.overdue(0)
		require.Empty(t, expiries)
		time.Sleep(wait)
		expiries, _ = s.overdue(0)
		require.Equal(t, StatusHeld, apply(t, s, 1, Command{OpRenew, "a", Lease{Token: 99}}))
		require.Equal(t, StatusGranted, apply(t, s, 2, Command{OpRenew, "a", Lease{Token: 1}}))
		require.Equal(t, StatusHeld, apply(t, s, 3, expiries[0]))

		time.Sleep(time.Second / 2)
		restored := newStore(t)
		require.NoError(t, restored.Restore(bytes.NewReader(s.table.encode())))
		require.Equal(t, s.table, restored.table)
		_, wait = restored.overdue(0)
		require.Equal(t, time.Second, wait)
		time.Sleep(wait)
		expiries, _ = restored.overdue(0)
		require.Equal(t, StatusFree, apply(t, s, 4, expiries[0]))
		require.Equal(t, StatusFree, apply(t, s, 5, Command{OpRenew, "a", Lease{Token: 1}}))
		require.Empty(t, s.timers)
	})
}

func TestASetIsBounded(t *testing.T) {
	s := newStore(t)
	require.Equal(t, StatusGranted, apply(t, s, 0, acquire))
	for i := range MaxLeases - 1 {
		s.table.leases[fmt.Sprint(i)] = Lease{}
	}
	require.Equal(t, StatusFull, apply(t, s, 1, Command{OpAcquire, "b", acquire.Lease}))
	require.Equal(t, StatusGranted, apply(t, s, 2, acquire), "a repetition")
}

func FuzzFormats(f *testing.F) {
	const owner = "07000000000000000000000000000000"
	s := newStore(f)
	apply(f, s, 4, acquire)
	for golden, data := range map[string][]byte{
		"01010161" + owner + "0000e8070176":   acquire.Encode(),
		"0100010161" + owner + "0505e8070176": s.table.encode(),
		"010161b817":                          Request{"a", MaxWait}.Encode(),
		"02050176":                            s.table.describe("a", StatusHeld).encode(),
	} {
		require.Equal(f, golden, hex.EncodeToString(data))
		f.Add(data)
	}
	apply(f, s, 5, Command{Op: OpTick})
	f.Add(s.table.encode())
	command, snapshot := restoredSamples(f)
	f.Add(command)
	f.Add(snapshot)
	f.Fuzz(func(t *testing.T, data []byte) {
		s := newStore(t)
		_ = s.Restore(bytes.NewReader(data))
		_, err := s.Apply(rsm.Entry{Command: data})
		require.NoError(t, err)
		require.Len(t, s.timers, len(s.table.leases))
		if c, err := decodeCommand(data); err == nil {
			require.Equal(t, data, c.Encode())
		}
		if r, err := decodeRequest(data); err == nil {
			require.Equal(t, data, r.Encode())
		}
		if r, err := DecodeResponse(data); err == nil {
			require.Equal(t, data, r.encode())
		}
	})
}

func TestTicksCarryTheAgeOverARestart(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s, long := newStore(t), acquire
		long.TTL = time.Minute
		apply(t, s, 0, long)
		var ticks []Command
		for offset := range storage.Offset(3) {
			time.Sleep(10 * time.Second)
			ticks, _ = s.tickDue(0)
			apply(t, s, 1+2*offset, ticks[0])
			apply(t, s, 2+2*offset, ticks[0]) // another replica has measured the same time
		}
		const owner = "07000000000000000000000000000000"
		require.Equal(t, "010600"+strings.Repeat("00", 17)+"04904e00", hex.EncodeToString(ticks[0].Encode()))
		require.Equal(t, "0100010161"+owner+"0101e0d4030176"+"06a09c01", hex.EncodeToString(s.table.encode()))

		restored := newStore(t)
		require.NoError(t, restored.Restore(bytes.NewReader(s.table.encode())))
		_, wait := restored.overdue(0)
		require.Equal(t, 40*time.Second, wait, "the time before the first tick is not known")

		apply(t, restored, 7, Command{OpRenew, "a", Lease{Token: 1}})
		time.Sleep(10 * time.Second)
		ticks, _ = restored.tickDue(0)
		apply(t, restored, 8, ticks[0])
		require.Zero(t, restored.table.leases["a"].age, "it was renewed after the tick before")
	})
}
