//go:build integration

package release

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// checkVersion10 resumes the mirror of version10.go, if the fixture in dir has it. Each record must then be there once.
func checkVersion10(ctx context.Context, t *testing.T, node *stele.Node, dir string) {
	if !has(dir, DeviceDir) {
		return
	}

	device, err := OpenDevice(ctx, dir)
	require.NoError(t, err)
	defer device.Abort()

	// A wait for the last record could end before the repeats of a mirror that has lost its position.
	stop := device.MirrorTo(ctx, node, MirroredTopic)
	time.Sleep(10 * time.Second)
	stop()

	want := span(MirroredTopic, 0, 0, Few)
	for i := range want {
		want[i].Headers = append(want[i].Headers, stele.Header{Key: "stele-mirror-source", Value: []byte("device")})
	}

	// Only the records that this build has copied have the headers that prevent circles and repeats.
	got := readAll(ctx, t, node, MirroredTopic)[0]
	for i := range got {
		got[i].Headers = slices.DeleteFunc(got[i].Headers, func(h stele.Header) bool {
			return h.Key == "stele-mirror-via" || h.Key == "stele-first-offset"
		})
	}
	require.Equal(t, want, got)
}
