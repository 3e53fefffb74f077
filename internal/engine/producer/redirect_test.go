package producer

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/raftlog"
)

func TestAQueueWaitsOnlyForANamedLeaderThatCountsAsSilent(t *testing.T) {
	now := time.Now()
	until := now.Add(FirstAttempt)
	named := raftlog.Retry(&raftlog.NotLeaderError{Node: 3})
	silent := raftlog.Retry(backoff.ErrSilent)

	r := redirectOf(&flight{queued: true}, named, until)
	assert.True(t, r.holds(3, silent, now))

	assert.False(t, r.holds(3, silent, until), "the time is up")
	assert.False(t, r.holds(2, silent, now), "another node")
	assert.False(t, r.holds(3, raftlog.Retry(errors.New("connection refused")), now), "the leader is really down")
	assert.False(t, r.holds(3, nil, now), "a success")

	assert.Zero(t, redirectOf(&flight{}, named, until), "no deep queue")
	assert.Zero(t, redirectOf(&flight{queued: true}, nil, until), "a success")
}
