package credwatch

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestExpiry(t *testing.T) {
	const year = 365 * 24 * time.Hour
	now := time.Unix(1e9, 0)
	for _, c := range []struct {
		life, left        time.Duration
		expired, expiring bool
	}{
		{year, maxWarning, false, false},
		{year, maxWarning - 1, false, true},
		{time.Hour, 15 * time.Minute, false, false},
		{time.Hour, 14 * time.Minute, false, true},
		{time.Hour, 0, false, true},
		{time.Hour, -1, true, false},
	} {
		expired, expiring := expiry([]validity{{roleNode, "far", now, now.Add(year)}, {roleNode, "it", now.Add(c.left - c.life), now.Add(c.left)}}, now)
		require.Equal(t, []bool{c.expired, c.expiring}, []bool{expired != nil, expiring != nil}, "%+v", c)
	}
}

func TestOnlyLastingFailuresCount(t *testing.T) {
	var s streak
	now, bad := time.Unix(1e9, 0), errors.New("bad")
	for i, err := range []error{nil, bad, nil, bad} {
		s.note(err, now.Add(time.Duration(i)*failureGrace))
		require.NoError(t, s.failure())
	}
	s.note(bad, now.Add(4*failureGrace))
	require.Equal(t, bad, s.failure())
}
