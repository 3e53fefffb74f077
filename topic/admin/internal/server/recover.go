package server

import (
	"context"
	"net/http"
	"strconv"

	"github.com/stelelog/stele/topic/admin/internal/api"
)

func (s *Server) endHold(ctx context.Context, r *http.Request, _ *params) (string, error) {
	text := r.PathValue("epoch")
	epoch, err := strconv.ParseUint(text, 10, 64)
	if err != nil || epoch == 0 {
		return "", badRequest("epoch %q: want a number above 0", text)
	}
	before, err := s.node.DescribeCluster(ctx)
	if err != nil {
		return "", err
	}
	return api.HoldEnded(api.RecoveriesOf(before.Recoveries), epoch), s.node.EndHold(ctx, epoch)
}
