stacks:
  orders: {needs: [platform]}
  billing: {needs: [platform]}
