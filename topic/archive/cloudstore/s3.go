//go:build !nos3

package cloudstore

import _ "gocloud.dev/blob/s3blob" // s3://
