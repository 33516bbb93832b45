# One storage node, with every optional object and protection disabled.
image: {repository: oteld}
tls: {enabled: false}
auth: {enabled: false}
cluster: {metaMembers: 1, replicationFactor: 1, shards: 1}
storage: {replicas: 1, hostSpread: preferred, podDisruptionBudget: false}
front: {replicas: 1, autoscaling: {enabled: false}, podDisruptionBudget: false}
serviceAccount: {create: false}
