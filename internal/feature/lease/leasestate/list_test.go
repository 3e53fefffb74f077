package leasestate

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzList(f *testing.F) {
	s := &store{table: table{leases: map[string]Lease{}}}
	for i := range PageSize + 2 {
		s.table.leases[fmt.Sprintf("n%04d", i)] = Lease{}
	}
	require.Equal(f, "\x02\x01n\x02n1", string(List("n", "n1")))
	for after, want := range map[string]int{"": PageSize, "n0999": 2, "n1001": 0} {
		page, err := ReadPage(s.list(List("n", after)))
		require.NoError(f, err)
		require.Len(f, page, want)
		require.Equal(f, after == "n0999", want > 0 && page[want-1].Name == "n1001")
	}
	s.table.leases["o"], s.table.queues = Lease{Token: 5, broken: true}, map[string]*queue{"o": {waiters: make([]waiter, 3)}}
	require.Equal(f, "0201016f"+strings.Repeat("00", 16)+"05000000"+"0103", hex.EncodeToString(s.list(List("o", ""))))
	f.Add(List("n1", "n1000")[1:])
	f.Fuzz(func(t *testing.T, b []byte) {
		_, _ = ReadPage(b)
		page, _ := ReadPage(s.list(append([]byte{listRequest}, b...)))
		require.LessOrEqual(t, len(page), PageSize)
	})
}
