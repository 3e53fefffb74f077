//go:build !nos3

package cloudstore

import (
	"errors"

	_ "gocloud.dev/blob/s3blob" // s3://
)

func init() {
	statusReaders = append(statusReaders, func(err error) int {
		var response interface{ HTTPStatusCode() int }
		if errors.As(err, &response) {
			return response.HTTPStatusCode()
		}
		return 0
	})
}
