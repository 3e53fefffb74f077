//go:build integration

package server

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestProduceWithAcks(t *testing.T) {
	l := startLone(t)
	l.do(t, "POST", "/topics/lines", `{"partitions": 1}`)
	for _, c := range [][2]string{{"quorum", "ok 2 0 0"}, {"leader", "ok 2 0 -1"}, {"none", "ok 2 0 -1"}} {
		_, body := l.do(t, "POST", "/topics/lines/records?acks="+c[0], "a\nb\n")
		require.Equal(t, c[1]+"\nend 2\n", body)
	}
	status, body := l.do(t, "POST", "/topics/lines/records?acks=all", "a\n")
	require.Equal(t, http.StatusBadRequest, status)
	require.Contains(t, body, "quorum, leader or none")
}
